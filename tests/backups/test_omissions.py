"""A restore names what it does not bring back, and the status and a drill name the tables that have no backup."""

import json
import re

import pytest
from harness.nodes import until
from harness.served import run
from service import now


@pytest.fixture
def site(new_keyed_site, function):
    """It has one of everything that a restore can leave behind."""
    site = new_keyed_site()
    site.sign_in(site.create_key("admin"))
    site.create_users()
    site.create_trigger(function)
    site.read("consumer", "read", "users", "index")
    site.create(TableName="sessions")
    site.back_up(site.create(TableName="invoices"))
    return site


def test_a_restore_of_all_tables_names_what_it_leaves_behind(site, new_keyed_site):
    site.destroy()
    new = new_keyed_site()
    plan = new.run("restore", "--all", "--dry-run")
    assert "trigger verify of table users would not be restored without --with-triggers" in plan
    assert "consumer index of table users would not be restored without --with-triggers" in plan
    assert "table invoices is skipped: it has only backups" in plan

    output = new.run("restore", "--all")
    assert "trigger verify is not restored: that needs --with-triggers" in output
    assert "consumer index is not restored: that needs --with-triggers" in output
    for text in plan, output:
        assert "table sessions has no backup, so it is not restored" in text
        assert "access keys are not restored without --with-keys" in text
    assert (new.triggers(), new.json("consumer", "list"), new.json("key", "list")) == ({}, [], [])

    # The table exists now, so the forgotten flag cannot be made up for.
    assert "table users lacks its triggers and consumers" in new.run("restore", "--all", "--with-triggers", code=1)


@pytest.mark.parametrize("is_cluster_lost", [True, False])
def test_a_forgotten_flag_is_made_up_for_by_a_new_restore_from_the_same_source(site, new_keyed_site, is_cluster_lost):
    site.sign_up(["ada"])
    if is_cluster_lost:
        site.destroy()
        site = new_keyed_site()
    else:
        site.run("table", "delete", "--yes", "users")
    site.run("restore", "users", "--with-settings")
    site.wait_until_archived()
    site.run("table", "delete", "--yes", "users")

    refusal = site.run("restore", "users", "--with-triggers", code=1)
    assert "lacks trigger verify, consumer index" in refusal
    assert not site.exists("users")
    [flags] = re.findall("add `([^`]+)`", refusal)
    [restored] = site.json("restore", "users", "--with-triggers", *flags.split())["restores"]
    assert (restored["triggers"], restored["consumers"], site.users()) == (["verify"], ["index"], ["ada"])


def test_json_names_the_same(site, new_keyed_site):
    site.destroy()
    new = new_keyed_site()
    [planned] = new.json("restore", "--all", "--dry-run")["restores"]
    assert (planned["triggers"], planned["consumers"]) == (["verify"], ["index"])

    report = new.json("restore", "--all")
    assert (report["withoutBackup"], report["passedOver"], report["accessKeys"]) == (["sessions"], ["invoices"], [])
    assert any("--with-keys" in note for note in report["notes"])
    [restored] = report["restores"]
    assert (restored["triggers"], restored["consumers"]) == ([], [])
    assert restored["notes"] == [
        "trigger verify is not restored: that needs --with-triggers",
        "consumer index is not restored: that needs --with-triggers",
    ]


def test_a_complete_restore_names_only_the_tables_that_it_cannot_bring(site, new_keyed_site):
    site.destroy()
    report = new_keyed_site().json("restore", "--all", "--with-triggers", "--with-keys")
    [restored] = report["restores"]
    assert (restored["triggers"], restored["consumers"], restored["notes"]) == (["verify"], ["index"], [])
    assert report["accessKeys"] == ["admin"]
    assert report["notes"] == ["table sessions has no backup, so it is not restored"]


def test_an_undelete_without_flags_names_the_settings_and_the_readers(site):
    site.run("backup", "create", "users", "nightly")
    site.db.delete_table(TableName="users")
    until("the table is gone", lambda: not site.exists("users"))
    for source in ["users"], ["--backup", "nightly", "--to", "users_nightly"]:
        output = site.run("restore", *source)
        assert "these settings are not restored without --with-settings: the stream" in output
        assert "trigger verify is not restored" in output
        assert "consumer index is not restored" in output


def test_the_status_and_a_drill_name_the_tables_without_a_backup(site, tmp_path):
    drill = ["backup", "drill", *site.archive, "--scratch", tmp_path]
    site.wait_until_archived()
    assert "Table sessions has no backup." in site.run("cluster", "status")
    assert "Table sessions has no backup." in run(*drill)
    assert json.loads(run(*drill, "--output", "json"))["withoutBackup"] == ["sessions"]

    site.run("backup", "enable", "sessions")
    site.wait_until_archived()
    assert "no backup" not in site.run("cluster", "status")
    assert json.loads(run(*drill, "--output", "json"))["withoutBackup"] == []


def test_a_failure_table_gets_recovery_once_so_that_an_operator_can_turn_it_off(site, function):
    def has_recovery(table):
        description = site.db.describe_continuous_backups(TableName=table)["ContinuousBackupsDescription"]
        return description["PointInTimeRecoveryDescription"]["PointInTimeRecoveryStatus"] == "ENABLED"

    site.run("trigger", "update", "verify", "--on-failure", "table:failures")
    until("the failure table has recovery", lambda: has_recovery("failures"))
    site.set_recovery("failures", False)
    site.create_trigger(function, "--on-failure", "table:other_failures", name="other")
    until("the other failure table has recovery", lambda: has_recovery("other_failures"))
    assert not has_recovery("failures")
    output = site.run("restore", "users", "--suffix", "_test", "--with-triggers")
    assert "the failure table failures is not restored" in output


def test_a_failure_table_whose_name_is_taken_is_named(site, new_keyed_site):
    site.run("trigger", "update", "verify", "--on-failure", "table:failures")
    until("the failure table has recovery", lambda: site.json("backup", "list", "failures")["windows"])
    site.destroy()
    new = new_keyed_site()
    new.create(TableName="failures")
    assert "the failure table failures is not restored" in new.run("restore", "users", "--with-triggers")


def test_a_restore_of_an_earlier_time_names_the_readers_that_were_deleted_since(site):
    site.wait_until_archived()
    before = now()
    site.run("trigger", "delete", "verify", "--yes")
    site.run("consumer", "delete", "users", "index", "--yes")
    after = now()

    restore = ["restore", "users", "--with-triggers"]
    output = site.run(*restore, "--time", before, "--suffix", "_before")
    assert "trigger verify is not restored: it was deleted at" in output
    assert "consumer index is not restored: it was deleted at" in output
    assert "it was deleted" not in site.run(*restore, "--time", after, "--suffix", "_after")
    assert site.triggers() == {}


def test_a_restore_names_the_triggers_that_were_paused_already(site, new_keyed_site, function):
    site.create_trigger(function, "--paused", name="retired")
    site.destroy()
    [restored] = new_keyed_site().json("restore", "--all", "--with-triggers")["restores"]
    assert sorted(restored["triggers"]) == ["retired", "verify"]
    assert restored["notes"] == ["trigger retired was paused in the source, too"]


def test_a_restore_of_a_backup_names_the_missing_failure_table(site, new_keyed_site):
    site.run("trigger", "update", "verify", "--on-failure", "table:rejects")
    site.run("backup", "create", "users", "nightly")
    site.destroy()

    new = new_keyed_site()
    output = new.run("restore", "--backup", "nightly", "--with-triggers")
    assert "the failure table rejects does not exist: restore or create it before you resume trigger verify" in output
    assert "Table: rejects not found" in new.run("trigger", "failures", "verify", code=1)

    # The output recommends this command.
    new.run("trigger", "update", "verify", "--on-failure", "table:rejects")
    assert new.json("trigger", "failures", "verify") == []


def test_a_failure_table_that_is_younger_than_the_point_in_time_does_not_fail_a_restore(site, new_keyed_site):
    site.sign_up(["ada"])
    site.wait_until_archived()
    site.run("table", "create", "failures", "--key", "TriggerId:S", "--sort", "FailureId:S")
    before = now()
    site.run("trigger", "update", "verify", "--on-failure", "table:failures")
    until("the failure table has recovery", lambda: site.json("backup", "list", "failures")["windows"])
    site.destroy()

    new = new_keyed_site()
    assert "table failures is skipped" in new.run("restore", "--all", "--time", before, "--dry-run")
    output = new.run("restore", "--all", "--with-triggers", "--time", before)
    assert "the failure table failures is not restored" in output
    assert new.users() == ["ada"]
    assert not new.exists("failures")


def test_a_repeated_restore_does_not_describe_triggers_that_may_have_changed(site, new_keyed_site):
    site.destroy()
    new = new_keyed_site()
    restore = ["restore", "--all", "--with-triggers"]
    assert "trigger verify is restored, and paused" in new.run(*restore)
    new.run("trigger", "resume", "verify")

    output = new.run(*restore)
    assert "table users was restored earlier, and is left as it is" in output
    assert "trigger verify" not in output
    assert new.triggers()["verify"]["enabled"]

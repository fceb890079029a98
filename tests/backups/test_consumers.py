"""`restore --with-triggers` also brings back consumers, each at its position."""

import collections

import pytest
from harness.holes import MISSING, ArchivingNode
from service import by_user, names, now, users_of
from test_holes import Incident
from watertable.client import Client, Transaction, errors

READ = names("read", 10)
UNREAD = names("unread", 10)
NEW = names("new", 10)


def read(site, consumer):
    return site.read("consumer", "read", "users", consumer)


def copied_users(lines):
    return sorted(line["copied"]["id"] for line in lines if "copied" in line)


def count_changes(site):
    """Counts each user's changes in the table `counts`, in transactions that also acknowledge the changes."""

    def count(batch):
        transaction = Transaction()
        for user, number in collections.Counter(change.key["id"] for change in batch.changes).items():
            transaction.update("counts", {"id": user}, "ADD n :n", values={":n": number})
        return transaction

    with Client(site.address) as client:
        client.table("users").process("counter", count, transactions=True, credit=3, until_idle=True)
    return {item["id"]["S"]: int(item["n"]["N"]) for item in site.scan("counts")}


def test_each_consumer_resumes_where_it_was(new_site):
    old = new_site()
    old.create_users("--partitions", "2")
    assert read(old, "slow") == []
    old.sign_up(READ)
    assert users_of(read(old, "fast")) == READ
    old.run("table", "split", "users")
    old.sign_up(UNREAD)
    changes = old.stream()
    old.destroy()

    new = new_site()
    [restored] = new.json("restore", "--all", "--with-triggers")["restores"]
    assert restored["consumers"] == ["fast", "slow"]
    new.sign_up(NEW)
    changes += new.stream()
    assert by_user(read(new, "slow")) == by_user(changes)
    assert users_of(read(new, "fast")) == sorted(UNREAD + NEW)

    new.restart()
    assert (read(new, "slow"), read(new, "fast")) == ([], [])


def test_a_consumer_keeps_its_position_within_the_due_changes_through_a_second_disaster(new_site):
    first = new_site()
    first.create_users()
    assert read(first, "index") == []
    first.sign_up(UNREAD)
    first.destroy()

    second = new_site()
    second.run("restore", "--all", "--with-triggers")
    assert users_of(second.read("consumer", "read", "users", "index", "--exactly", "4")) == UNREAD[:4]
    source = second.cluster_id()
    second.destroy()

    third = new_site()
    third.run("restore", "--all", "--with-triggers", "--from", source)
    assert users_of(read(third, "index")) == UNREAD[4:]


def test_a_consumer_with_transactions_counts_each_change_exactly_once(new_site):
    old = new_site()
    old.create_users("--partitions", "2")
    old.create(recovery=True, TableName="counts")
    old.sign_up(READ)
    assert count_changes(old) == dict.fromkeys(READ, 1)
    old.sign_up(UNREAD)
    earlier = now()
    assert count_changes(old) == dict.fromkeys(READ + UNREAD, 1)
    old.sign_up(READ, version="2")
    source = old.cluster_id()
    old.destroy()

    latest = new_site()
    latest.run("restore", "--all", "--with-triggers")
    latest.sign_up(NEW)
    assert count_changes(latest) == dict.fromkeys(READ, 2) | dict.fromkeys(UNREAD + NEW, 1)
    latest.kill()

    # At the earlier time, the table `counts` lacked the users UNREAD, so the consumer must get them again.
    rewound = new_site()
    rewound.run("restore", "--all", "--with-triggers", "--from", source, "--time", earlier)
    assert rewound.users("counts") == READ
    assert count_changes(rewound) == dict.fromkeys(READ + UNREAD, 1)


def assert_gap(site, consumer):
    with Client(site.address) as client, pytest.raises(errors.Gap):
        client.table("users").process(consumer, lambda _: None, until_idle=True)


def test_a_consumer_is_still_told_that_the_stream_was_off(new_site):
    old = new_site()
    old.create_users()
    assert read(old, "index") == []
    old.run("stream", "disable", "--yes", "users")
    old.sign_up(UNREAD)
    old.run("stream", "enable", "users")
    old.sign_up(NEW)
    old.destroy()

    new = new_site()
    assert "consumer index has a gap: the stream was off" in new.run("restore", "--all", "--with-triggers")
    assert_gap(new, "index")


def test_a_consumer_is_told_that_a_backup_lacks_its_due_changes(new_site):
    site = new_site()
    site.run("table", "create", "users", "--key", "id:S", "--stream", "NEW_IMAGE")
    assert read(site, "index") == []
    site.sign_up(UNREAD)
    site.run("backup", "create", "users", "nightly")
    site.run("table", "delete", "--yes", "users")

    assert "consumer index may lack changes" in site.run("restore", "--backup", "nightly", "--with-triggers")
    site.sign_up(NEW)
    assert_gap(site, "index")


def test_a_consumer_that_is_younger_than_the_point_in_time_gets_its_snapshot(new_site):
    old = new_site()
    old.create_users()
    old.sign_up(READ)
    earlier = now()
    old.sign_up(UNREAD)
    assert copied_users(old.read("consumer", "read", "users", "index", "--from", "snapshot")) == READ + UNREAD
    old.destroy()

    new = new_site()
    new.run("restore", "--all", "--with-triggers", "--time", earlier)
    assert copied_users(read(new, "index")) == READ


def test_a_program_is_told_of_a_hole_in_the_archive(tmp_path):
    with ArchivingNode(tmp_path) as node:
        incident = Incident(node, "middle")
        with incident.hole(), Client(node.address) as client, pytest.raises(errors.Rejected, match=MISSING):
            client.table("users").process("reader", lambda _: None, until_idle=True)

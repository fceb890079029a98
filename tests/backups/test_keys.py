"""`restore --with-keys`, who may restore triggers and keys, and how the archive protects their secrets."""

import contextlib
import stat

from harness.closed import allow, document
from harness.nodes import until
from harness.served import Served, fails
from service import key_source

HEADER_VALUE = "Bearer q7XvK2mZp9LwR4tYb8NcH3jD"
SIGNING_SECRET = "f5GhS1uVe6AoW0iBx7JkM9rTz2PyQ4"
# Manifests are compressed, which can break up a text. So the search is for any piece of this length.
PIECE_LENGTH = 10


def keys_of(site):
    """The access keys by their names, without the member that changes with each use."""
    return {key["name"]: key | {"lastUsedMs": None} for key in site.json("key", "list")}


def closed_site(new_site, *flags):
    """A cluster that has the table `users` and the access key `admin`."""
    site = new_site(*flags)
    site.sign_in(site.create_key("admin"))
    site.create_users()
    return site


def create_secrets(site, function):
    """Returns the secrets that a cluster then has."""
    site.create_trigger(function, "--secret", SIGNING_SECRET, "--header", f"Authorization: {HEADER_VALUE}")
    return [site.access_key.split(":")[1], SIGNING_SECRET, HEADER_VALUE]


def readable(texts, folder):
    """The texts that occur in the files below a folder."""
    content = b"".join(path.read_bytes() for path in folder.rglob("*") if path.is_file())

    def occurs(text):
        starts = range(len(text) - PIECE_LENGTH + 1)
        return any(text[start : start + PIECE_LENGTH].encode() in content for start in starts)

    return [text for text in texts if occurs(text)]


def test_keys_come_back_as_they_were_last(new_keyed_site):
    old = closed_site(new_keyed_site)
    reader_key = old.create_key("reader", "--read-only")
    disabled_key = old.create_key("disabled")
    deleted_key = old.create_key("deleted")
    old.wait_until_archived()
    old.run("key", "disable", "disabled")
    old.run("key", "delete", "deleted")
    keys = keys_of(old)
    old.destroy()

    new = new_keyed_site()
    assert sorted(new.json("restore", "--all", "--with-keys")["accessKeys"]) == ["admin", "disabled", "reader"]
    new.sign_in(old.access_key)
    assert keys_of(new) == keys
    assert new.client(reader_key).scan(TableName="users")["Items"] == []
    with fails("AccessDeniedException"):
        new.client(reader_key).put_item(TableName="users", Item={"id": {"S": "a"}})
    for key in disabled_key, deleted_key, "local:local":
        with fails("UnrecognizedClientException"):
            new.client(key).scan(TableName="users")


def test_a_key_whose_name_is_taken_gets_another_name(new_keyed_site):
    old = closed_site(new_keyed_site)
    old.destroy()

    new = new_keyed_site()
    new.sign_in(new.create_key("admin"))
    present = keys_of(new)["admin"]
    output = new.run("restore", "--all", "--with-keys")
    assert "access key admin is restored as admin-restored, because its name is taken" in output
    assert keys_of(new)["admin"] == present
    assert keys_of(new)["admin-restored"]["accessKeyId"] == old.access_key.split(":")[0]
    assert new.client(old.access_key).list_tables()["TableNames"] == ["users"]

    # A second run replaces nothing.
    new.run("key", "disable", "admin-restored")
    keys = keys_of(new)
    assert new.json("restore", "--all", "--with-keys")["accessKeys"] == []
    assert keys_of(new) == keys


def test_a_restore_within_one_cluster_brings_no_deleted_key_back(new_site):
    site = closed_site(new_site)
    site.create_key("leaked")
    site.wait_until_archived()
    site.run("key", "delete", "leaked")
    assert "its access keys stay as they are" in site.run("restore", "users", "--suffix", "_old", "--with-keys")
    assert list(keys_of(site)) == ["admin"]


def test_a_repeated_restore_brings_no_deleted_key_back(new_keyed_site):
    old = closed_site(new_keyed_site)
    leaked_key = old.create_key("leaked")
    old.destroy()

    new = new_keyed_site()
    new.run("restore", "--all", "--with-keys")
    new.sign_in(old.access_key)
    new.run("key", "delete", "leaked")
    new.restart()
    output = new.run("restore", "--all", "--with-keys")
    assert list(keys_of(new)) == ["admin"]
    assert "access key leaked is not restored again: it was deleted after an earlier restore" in output
    with fails("UnrecognizedClientException"):
        new.client(leaked_key).scan(TableName="users")


def test_the_right_to_restore_tables_does_not_cover_triggers_or_keys(new_keyed_site, function, tmp_path):
    old = closed_site(new_keyed_site)
    old.create_trigger(function)
    old.destroy()

    new = new_keyed_site()
    new.sign_in(new.create_key("owner"))
    policy = tmp_path / "policy.json"
    policy.write_text(document(allow("dynamodb:*")))
    tables_key = new.create_key("tables", "--policy", policy)

    refusal = new.run("restore", "--all", "--with-triggers", key=tables_key, code=2)
    assert "lambda:CreateEventSourceMapping" in refusal
    assert not new.exists("users")

    refusal = new.run("restore", "--all", "--with-keys", key=tables_key, code=1)
    assert "watertable:RestoreAccessKeys" in refusal
    assert new.exists("users")
    assert (sorted(keys_of(new)), new.triggers()) == (["owner", "tables"], {})


def test_an_archive_without_a_key_gets_no_secrets(new_site, function, archive):
    site = closed_site(new_site)
    texts = create_secrets(site, function)
    site.wait_until_archived()
    site.kill()
    # This shows that `readable` can find the secrets, on which the other tests rely, too.
    assert readable(texts, site.data) == texts
    assert readable(texts, archive) == []
    for path in site.data, archive, *archive.rglob("*"):
        assert path.stat().st_mode & (stat.S_IRWXG | stat.S_IRWXO) == 0, path

    new = new_site()
    assert "access keys cannot be restored" in new.run("restore", "--all", "--dry-run")
    assert "--archive-key" in new.run("restore", "--all", "--with-triggers", "--with-keys", code=2)
    assert not new.exists("users")
    assert "lacks its signing secret" in new.run("restore", "--all", "--with-triggers")
    assert keys_of(new) == {}
    assert "without its secrets" in new.run("trigger", "resume", "verify", code=2)
    new.run("trigger", "update", "verify", "--batch-size", "7")
    assert "without its secrets" in new.run("trigger", "resume", "verify", code=2)
    new.run("trigger", "update", "verify", "--header", f"Authorization: {HEADER_VALUE}")
    new.run("trigger", "resume", "verify")
    new.sign_up(["ada"])
    function.wait_for(["ada"])
    assert all(headers["Authorization"] == HEADER_VALUE for headers, _ in function.calls)


def test_the_archive_key_hides_the_secrets_and_the_master_key_is_not_needed(new_site, function, archive, tmp_path):
    archive_key = ["--archive-key", key_source(tmp_path / "archive.key")]
    old = closed_site(new_site, *archive_key, "--encryption-key", key_source(tmp_path / "old.key"))
    old.archive += archive_key
    texts = create_secrets(old, function)
    old.destroy()
    assert readable(texts, archive) == []

    new = new_site(*archive_key, "--encryption-key", key_source(tmp_path / "new.key"))
    new.run("restore", "--all", "--with-triggers", "--with-keys")
    new.sign_in(old.access_key)
    new.run("trigger", "resume", "verify")
    new.sign_up(["ada"])
    function.wait_for(["ada"])
    headers, _ = function.calls[-1]
    assert headers["Authorization"] == HEADER_VALUE
    new.kill()
    assert readable(texts, new.folder) == []


def test_the_master_key_hides_the_secrets_in_the_archive_of_a_data_directory(tmp_path, function):
    with Served(tmp_path / "node", "--encryption-key", key_source(tmp_path / "master.key")) as node:
        node.run("table", "create", "users", "--key", "id:S", "--stream", "NEW_IMAGE")
        node.run("trigger", "create", "users", function.url, "--secret", SIGNING_SECRET)
        key = node.run("key", "create", "--quiet").strip()
        node.run("backup", "create", "users", "--access-key", key)
    assert list(node.data.glob("archive/*/service/*"))
    assert readable([key.split(":")[1], SIGNING_SECRET], node.data) == []


def test_the_secret_of_a_deleted_key_leaves_the_archive_with_the_older_manifests(tmp_path):
    with Served(tmp_path / "node", "--archive-interval", "300ms") as node:
        node.run("table", "create", "users", "--key", "id:S")
        signed = ["--access-key", node.run("key", "create", "admin", "--quiet").strip()]
        secret = node.run("key", "create", "leaked", "--quiet", *signed).strip().split(":")[1]
        # A backup is complete once the manifests are written.
        node.run("backup", "create", "users", *signed)
        # The node is stopped for each search, so that it deletes no file meanwhile.
        node.kill()
        assert readable([secret], node.data / "archive") == [secret]
        node.restart()

        node.run("key", "delete", "leaked", *signed)
        for name in "first", "second":
            node.run("backup", "create", "users", *signed)
            node.run("key", "create", name, *signed)
        node.run("backup", "create", "users", *signed)
        node.kill()
        assert readable([secret], node.data / "archive") == []


def test_older_manifests_with_secrets_leave_a_shared_archive_without_a_key(tmp_path, archive):
    with Served(tmp_path / "node", "--archive-interval", "300ms") as node:
        node.run("table", "create", "users", "--key", "id:S")
        key = node.run("key", "create", "admin", "--quiet").strip()
        node.run("backup", "create", "users", "--access-key", key)
    secret = key.split(":")[1]
    (node.data / "archive").rename(archive)
    assert readable([secret], archive) == [secret]

    def is_gone():
        # The node may delete a file while it is searched.
        with contextlib.suppress(FileNotFoundError):
            return readable([secret], archive) == []

    with node.again("--archive", archive, "--archive-interval", "300ms"):
        node.run("backup", "create", "users", "--access-key", key)
        until("the secret leaving the archive", is_gone)

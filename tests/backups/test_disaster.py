"""The whole story of a lost cluster, with its archive in a real S3 server."""

import secrets

import pytest
from harness.seaweed import Seaweed
from harness.served import fails, items
from service import Site, names, users_of


@pytest.fixture
def encrypted_archive(tmp_path):
    """The flags that name the archive and its key."""
    key_file = tmp_path / "archive.key"
    key_file.touch(0o600)
    key_file.write_text(secrets.token_hex(32))
    with Seaweed(tmp_path / "seaweed") as store:
        location = ["--archive", "s3://backups/shop", "--s3-endpoint", store.endpoint, "--s3-credentials", "env"]
        yield [*location, "--archive-key", f"file:{key_file}"]


def sign_up(client, users):
    for item in items(*users):
        client.put_item(TableName="users", Item=item)


def test_the_function_handles_every_user_although_the_cluster_is_lost(tmp_path, encrypted_archive, function):
    early_users = names("early", 100)
    waiting_users = names("waiting", 50)
    new_users = names("new", 100)

    with Site(tmp_path / "old", encrypted_archive) as old:
        admin_key = old.create_key("admin")
        old.sign_in(admin_key)
        shop_key = old.create_key("shop", "--table", "users")
        old.create_users("--partitions", "2")
        old.create_trigger(function, "--on-failure", "table:failures")

        # Users sign up, and the function verifies them.
        sign_up(old.client(shop_key), early_users)
        function.wait_for(early_users)

        # More users sign up while the function is down. Then the cluster is lost.
        function.is_down = True
        sign_up(old.client(shop_key), waiting_users)
        old.destroy()

    function.is_down = False
    with Site(tmp_path / "new", encrypted_archive) as new:
        # The operator follows "A lost cluster" in docs/backups.md.
        new.run("restore", "--all", "--with-triggers", "--with-keys")
        new.sign_in(admin_key)
        assert new.users() == early_users + waiting_users
        assert users_of(function.handled) == early_users
        new.run("trigger", "resume", "verify")

        # The shop goes on with the access key that it has always had, and with no more rights than before.
        shop = new.client(shop_key)
        sign_up(shop, new_users)
        with fails("AccessDeniedException"):
            shop.scan(TableName="failures")

        all_users = new.users()
        assert all_users == sorted(early_users + waiting_users + new_users)
        function.wait_for(all_users)
        assert users_of(function.handled) == all_users

"""The guide of docs/undo.md."""

from harness.guides import follow_guide
from harness.served import QUICK, cluster


def test_the_guide(tmp_path_factory, tmp_path):
    folder = tmp_path_factory.mktemp("undo")
    with cluster(folder / "nodes", "--archive", folder / "archive", *QUICK) as nodes:
        follow_guide("undo.md", "An incident", tmp_path, WATERTABLE_ENDPOINT=nodes[0].address)
        prices = {"rice": "12", "salt": "3", "tea": "12"}
        expected = [{"id": {"S": id}, "price": {"N": price}} for id, price in prices.items()]
        assert nodes[0].scan("products", ConsistentRead=True) == expected

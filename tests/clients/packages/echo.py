"""See story.py and two_clusters.py."""

import pathlib
import sys
from decimal import Decimal

from watertable import Cluster, decode

mode, key, ca, *addresses = sys.argv[1:]
cluster = Cluster(*addresses, access_key=key, ca=pathlib.Path(ca).read_bytes() if ca else None)
source, echoes, name = cluster.table("source"), cluster.table("echoes"), f"python-{mode}"
kinds = {"digits": Decimal("1." + 37 * "1"), "nested": {"list": [None, False, b"\xff", "", {}, []]}, "sets": [{"a"}, {1, 2}, {b"b"}]}
if mode == "put":
    for line in sys.stdin:
        echoes.put({"id": line.strip()})
        print(line.strip(), flush=True)
    sys.exit()
assert echoes.get({"id": name}) is None
for change in source.changes() if mode == "changes" else source.consume(name):
    n = decode(change.new_image)["n"]
    if n % 100 == 0:
        echoes.put({"id": name, "n": n, **kinds})
        assert echoes.get({"id": name}) == {"id": name, "n": n, **kinds}
    print(n, flush=True)

"""See story.py, two_clusters.py and unanswered.py."""

import pathlib
import sys
from concurrent.futures import ThreadPoolExecutor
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
if mode == "unanswered":
    calls = {"put": lambda: echoes.put({"id": name}), "get": lambda: echoes.get({"id": name})}
    calls |= {"changes": lambda: next(source.changes()), "consume": lambda: next(source.consume(name))}
    with ThreadPoolExecutor(len(calls)) as threads:
        for call, result in zip(calls, [threads.submit(call) for call in calls.values()], strict=True):
            assert isinstance(result.exception(), TimeoutError)
            print(call, str(result.exception()).split(":")[0])
    sys.exit()
assert echoes.get({"id": name}) is None
for change in source.changes() if mode == "changes" else source.consume(name):
    n = decode(change.new_image)["n"]
    if n % 100 == 0:
        echoes.put({"id": name, "n": n, **kinds})
        assert echoes.get({"id": name}) == {"id": name, "n": n, **kinds}
    print(n, flush=True)

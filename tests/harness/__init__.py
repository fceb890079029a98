"""What the Python tests share. `nodes` needs only the standard library, and the other modules build on it.

| Module | Purpose |
|---|---|
| `nodes` | One node's process, reserved ports, and `until` |
| `cluster` | Three nodes, a thread that kills them, and a proxy |
| `served` | Nodes with boto3 clients, for the tests of one feature |
| `closed` | A cluster with TLS, encryption and access keys |
| `load` | A cluster under load, with a client that retries, for upgrades, growth, outages and benchmarks |
| `guides` | Runs the commands of a page of the manual |
| `follower`, `sinks` | Processes of `watertable follow` and `watertable sink` |
| `destinations`, `seaweed`, `moto` | PostgreSQL, NATS, OpenSearch, an S3 server and a mock of AWS |
| `installed` | Installs our packages for pip and npm |
| `runner` | `tests/run`: the list of suites, and what each one needs |
"""

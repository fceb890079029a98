"""Prints the names of the tables, through a generated stub. Arguments: access key, authority's file, address."""

import pathlib
import sys

from watertable import Cluster
from watertable.v1.tables_pb2 import ListTablesRequest
from watertable.v1.tables_pb2_grpc import TablesStub

access_key, ca, address = sys.argv[1:]
cluster = Cluster(address, access_key=access_key, ca=pathlib.Path(ca).read_bytes())
print(*TablesStub(cluster.channel).ListTables(ListTablesRequest()).table_names)
cluster.close()

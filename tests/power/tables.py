"""Two tables that depend on different files for their durability."""

from history import History, writing


class Tables:
    """`logged` has its whole history in the log, and its stream is checked.

    `trimmed` keeps its records only briefly. That makes the node flush its item store often, and truncate the log
    afterwards. So the older items of this table survive only if the item store has synced them.
    """

    def __init__(self, node):
        self.logged = History("logged")
        self.trimmed = History("trimmed")
        options = ["--key", "id:S", "--stream", "new-image"]
        node.run("table", "create", self.logged.table, *options, "--partitions", 2)
        node.run("table", "create", self.trimmed.table, *options, "--retention", "2s")

    def writing(self, nodes):
        return writing([self.logged, self.trimmed], nodes)

    def wait_for_writes(self, node, count):
        """Waits until each table has acknowledged `count` more writes."""
        goals = {history: history.count() + count for history in (self.logged, self.trimmed)}
        node.wait(lambda: all(history.count() >= goal for history, goal in goals.items()))

    def check(self, node):
        self.logged.check_items(node)
        self.logged.check_stream(node)
        self.trimmed.check_items(node)

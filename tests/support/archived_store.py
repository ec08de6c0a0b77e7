"""A `LoneStore` whose finished jobs move to a history, as on a member."""

from quorker_core.history import reads
from quorker_core.history.archive import Archive
from tests.support.lone_store import LoneStore


class ArchivedStore(LoneStore):
    def __init__(self, database, **options):
        self.archive = Archive(database)
        super().__init__(**options)

    def apply(self, data):
        if records := super().apply(data).records:
            self.archive.add(records)
        return self.outcome

    def query(self, name, **args):
        read = reads.plan(self.store, name, args)
        return self.archive.perform(read) if read else self.store.query(name, args)

"""The base class of the gallery's protocols: a host with a small state on disk."""

import json

from quorker_sim import Host

SECTOR_BYTES = 512


class DurableHost(Host):
    """Keeps `self.state` in one sector, which a power cut never tears. A message such as
    `("prepare", 7)` calls the method `on_prepare(source, 7)`."""

    def load(self, default):
        if "state" not in self.files.listdir(""):
            self.files.close(self.files.create("state"))
        self.files.fsync_dir("")
        self.file = self.files.open("state")
        text = self.files.pread(self.file, self.files.size(self.file), 0).strip(b"\0")
        self.state = json.loads(text) if text else default
        self.save()  # The last process may have died before its sync.

    def save(self):
        text = json.dumps(self.state, separators=(",", ":")).encode()
        assert len(text) <= SECTOR_BYTES, "the state has outgrown its sector: make fewer requests"
        self.files.pwrite(self.file, text.ljust(SECTOR_BYTES, b"\0"), 0)
        self.files.fdatasync(self.file)

    def on_message(self, source, message):
        name, *arguments = message
        getattr(self, f"on_{name}")(source, *arguments)

    def broadcast(self, hosts, message):
        for host in hosts:
            self.send(host, message)

    def every(self, ms, act):
        def tick():
            act()
            self.after(ms, tick)

        self.after(ms, tick)

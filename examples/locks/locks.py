"""A lock service with leases and fencing tokens: `quorker node locks:Locks`."""

from quorker.machines import Rejected, StateMachine

DAY_MS = 24 * 3600 * 1000


class Locks(StateMachine):
    def __init__(self):
        self.held = {}  # name -> {"owner": ..., "token": ..., "until_ms": ...}
        self.last_token = 0

    def apply(self, command):
        match command:
            case ["acquire", str(name), str(owner), int(lease_ms)] if 0 < lease_ms <= DAY_MS:
                if self.read(name) is not None:
                    return None
                self.last_token += 1
                self.held[name] = {
                    "owner": owner,
                    "token": self.last_token,
                    "until_ms": self.now_ms + lease_ms,
                }
                return self.last_token
            case ["renew", str(name), int(token), int(lease_ms)] if 0 < lease_ms <= DAY_MS:
                if is_holder := self.holds(name, token):
                    self.held[name]["until_ms"] = self.now_ms + lease_ms
                return is_holder
            case ["release", str(name), int(token)]:
                if is_holder := self.holds(name, token):
                    del self.held[name]
                return is_holder
            case ["skip_tokens", int(count)] if 0 < count <= 10**12:  # after a restore
                self.last_token += count
                return self.last_token
        raise Rejected("bad_command", f"{command!r} is no command of this service")

    def holds(self, name, token):
        holder = self.read(name)
        return holder is not None and holder["token"] == token

    def read(self, name):
        lock = self.held.get(name)
        if lock is None or lock["until_ms"] <= self.now_ms:
            return None
        return {"owner": lock["owner"], "token": lock["token"]}

    def next_timer_ms(self):
        return min((lock["until_ms"] for lock in self.held.values()), default=None)

    def on_timer(self):
        self.held = {name: lock for name, lock in self.held.items() if lock["until_ms"] > self.now_ms}

    def snapshot(self):
        return [self.held, self.last_token]

    def restore(self, state):
        self.held, self.last_token = state

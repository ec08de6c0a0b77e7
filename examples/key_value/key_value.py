"""A key-value store as a replicated state machine."""

from quorker.machines import Rejected, StateMachine


class KeyValue(StateMachine):
    def __init__(self):
        self.values = {}

    def apply(self, command):
        match command:
            case ["put", str(key), value]:
                previous = self.values.get(key)
                self.values[key] = value
                return previous
            case ["cas", str(key), expected, value]:
                matches = self.values.get(key) == expected
                if matches:
                    self.values[key] = value
                return matches
            case ["append", str(key), item] if isinstance(self.values.get(key, []), list):
                self.values.setdefault(key, []).append(item)
                return len(self.values[key])
            case ["delete", str(key)]:
                return self.values.pop(key, None)
        raise Rejected("bad_command", f"{command!r} is no command of this store")

    def read(self, key):
        return self.values.get(key)

    def snapshot(self):
        return self.values

    def restore(self, state):
        self.values = state

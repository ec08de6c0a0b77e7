"""Rewrites the few words of SQL that read a real clock and are no functions."""

from __future__ import annotations

import re
from functools import lru_cache

TIMEOUTS = (b"statement_timeout", b"lock_timeout", b"idle_in_transaction_session_timeout")
SETTING = re.compile(rb"(?<![\w.])(%s|deadlock_timeout|log_lock_waits)\b" % b"|".join(TIMEOUTS), re.I)
CLOCK = re.compile(rb"\b(current_(timestamp|date|time)|localtime(stamp)?)\b", re.I)
REAL = re.compile(
    rb"pg_sleep\w*|timeofday|pg_(cancel|terminate)_backend|pg_stat_activity|pg_locks|pg_blocking_pids|uuidv[47]"
    rb"|uuid_generate_v[14]\w*|gen_random_bytes|gen_salt|(transaction|idle_session)_timeout|unlogged"
    rb"|synchronous_commit|'(now|today|tomorrow|yesterday)'"
)
OUTSIDE = re.compile(rb'"?(dblink\w*|\w+_fdw)"?')
TOKEN = re.compile(
    rb"""--[^\n]*|/\*.*?\*/|[eE]'(?:[^'\\]|\\.|'')*'|'(?:[^']|'')*'|"[^"]*"|(\$(?:[A-Za-z_]\w*)?\$)(.*?)\1|[\w$]+|\S""",
    re.S,
)


@lru_cache(4096)
def rewritten(sql, is_body=False):
    """Return the new text, and the words in it that are not simulated."""
    doubts, before = [], [b"", b""]

    def replace(found):
        text, word = found[0], found[0].lower()
        if word.startswith((b"--", b"/*")):
            return text
        is_set = before[-1] in (b"set", b"local", b"session", b"reset", b"show") and b"update" not in before[-3:]
        if found[1] and before[-1] in (b"as", b"do"):
            body, more = rewritten(found[2], True)
            text = found[1] + body + found[1]
            doubts.extend(more)
        elif CLOCK.fullmatch(word):
            if before[-1] not in (b"as", b"."):
                text = b'"%s"%s' % (word, b"" if sql[found.end() :].lstrip().startswith(b"(") else b"()")
        elif SETTING.fullmatch(word.strip(b"'\"")) and (is_set or before[-2] in (b"set_config", b"current_setting")):
            text = SETTING.sub(rb"quorker.\1", text)
            doubts.extend([word + b" in a function"] * (is_body or b"function" in before))
        elif REAL.fullmatch(word) or OUTSIDE.fullmatch(word):
            doubts.append(word)
        elif word[-1:] in b"'$" and (inside := CLOCK.search(word) or SETTING.search(word)):
            doubts.append(inside[0] + b" in a string")
        before.append(word)
        return text

    return TOKEN.sub(replace, sql), tuple(doubts)


def seconds_of(value):
    number, unit = re.fullmatch(rb"\s*([\d.]*)\s*(\w*)\s*", value).groups()
    return float(number or 0) * {b"us": 1e-6, b"s": 1, b"min": 60, b"h": 3600, b"d": 86400}.get(unit, 1e-3)

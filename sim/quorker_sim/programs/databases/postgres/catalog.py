"""Defines the settings, roles and functions that make a private server follow the simulation.

Functions such as `now()` are renamed in the catalog, and new ones take their names. So they follow
the simulation wherever they are called: in a default value, a trigger, or SQL that a function has
built. They read the time from a file, which the bridge writes before it lets a backend run.

Programs connect as the owner of the database, who is no superuser. PostgreSQL itself therefore
keeps their SQL from real files, programs and servers.
"""

from collections.abc import Iterator
from typing import Final, NamedTuple

from quorker_sim.programs.databases.postgres.timeout_settings import PREFIX, TIMEOUTS

ADMIN = "quorker_admin"
READER = "quorker_reader"
CLOCK_FILE: Final = "quorker_clock"
DIGITS: Final = 20
REFUSAL: Final = "QK001"  # the SQLSTATE of a function that is not simulated
SETTINGS: Final = """
listen_addresses = ''
port = 5432
timezone = UTC
lc_messages = C
quorker.uuids = 0
default_text_search_config = 'pg_catalog.english'

# A run starts quickly, and leaves nothing outside of its folder.
fsync = off
full_page_writes = off
shared_buffers = 16MB
dynamic_shared_memory_type = mmap
wal_level = minimal
wal_recycle = off
wal_init_zero = off
max_wal_senders = 0
jit = off

# Nothing happens in the background.
autovacuum = off
bgwriter_lru_maxpages = 0
checkpoint_timeout = 1d
max_worker_processes = 0
max_parallel_workers_per_gather = 0
synchronize_seqscans = off

# A backend looks for a deadlock as soon as it waits, and then logs that it waits.
deadlock_timeout = 1ms
log_lock_waits = on
log_min_messages = log
log_min_error_statement = panic
log_error_verbosity = terse
track_commit_timestamp = on
"""


class Readings(NamedTuple):
    """Holds what the running backend reads from the clock file. Times count from 1970."""

    transaction_us: int
    statement_us: int
    clock_us: int
    session: int

    def packed(self) -> bytes:
        return "".join(f"{each:{DIGITS}}" for each in self).encode()


def _reading(name: str) -> str:
    return f"quorker_reading({Readings._fields.index(name)})"


def _time(name: str) -> str:
    return f"timestamptz 'epoch' + {_reading(name)} * interval '1 microsecond'"


def _uuid(digits: str, version: int) -> str:
    return f"overlay(overlay({digits} placing '{version}' from 13) placing '8' from 17)::uuid"


def _refusal(name: str, remedy: str) -> str:
    return f"quorker_refuse('calls {name}, which is not simulated: {remedy}')"


CLOCK_US: Final = _reading("clock_us")
RANDOM_DIGITS: Final = f"md5(concat(random(), {CLOCK_US}, {_reading('session')}))"  # even after `setseed`
UUID_COUNT: Final = (
    "set_config('quorker.uuids', (current_setting('quorker.uuids')::int + 1)::text, false)::int"
)
TIME_DIGITS: Final = f"lpad(to_hex({CLOCK_US} / 1000 * 65536 + {CLOCK_US} % 1000), 16, '0') || lpad(to_hex({UUID_COUNT}), 8, '0')"
"""Begins a UUID of version 7. The count keeps those of one statement in order."""
OWN_NAME: Final = f"CASE WHEN lower($1) IN {tuple(TIMEOUTS)} THEN '{PREFIX}' || $1 ELSE $1 END"
SLEEP: Final = "void", _refusal("pg_sleep", "sleep in the program instead")
SIGNAL_REMEDY: Final = "inject a connection-reset instead"
REPLACED: Final = {
    "now()": ("timestamptz STABLE", _time("transaction_us")),
    "transaction_timestamp()": ("timestamptz STABLE", "now()"),
    "statement_timestamp()": ("timestamptz STABLE", _time("statement_us")),
    "clock_timestamp()": ("timestamptz", _time("clock_us")),
    "timeofday()": ("text", "to_char(clock_timestamp(), 'Dy Mon DD HH24:MI:SS.US YYYY TZ')"),
    "age(timestamptz)": ("interval STABLE", "age(now()::date::timestamptz, $1)"),
    "age(timestamp)": ("interval STABLE", "age(now()::date::timestamp, $1)"),
    "pg_backend_pid()": ("int STABLE", f"{_reading('session')}::int"),
    "gen_random_uuid()": ("uuid", _uuid(RANDOM_DIGITS, 4)),
    "set_config(text, text, bool)": ("text", f"real_set_config({OWN_NAME}, $2, $3)"),
    "current_setting(text)": ("text STABLE", f"real_current_setting({OWN_NAME})"),
    "current_setting(text, bool)": ("text STABLE", f"real_current_setting({OWN_NAME}, $2)"),
    "pg_sleep(float8)": SLEEP,
    "pg_sleep_for(interval)": SLEEP,
    "pg_sleep_until(timestamptz)": SLEEP,
    "pg_cancel_backend(int)": ("bool", _refusal("pg_cancel_backend", SIGNAL_REMEDY)),
    "pg_terminate_backend(int, bigint = 0)": ("bool", _refusal("pg_terminate_backend", SIGNAL_REMEDY)),
}
"""Holds the result type and the expression of each new function."""
REPLACED_FROM_18: Final = {
    "uuidv4()": ("uuid", "gen_random_uuid()"),
    "uuidv7()": ("uuid", _uuid(f"overlay({RANDOM_DIGITS} placing {TIME_DIGITS} from 1)", 7)),
    "uuidv7(interval)": ("uuid", f"{_refusal('uuidv7 with a shift', 'leave the shift out')}::text::uuid"),
}
CLOCK_KEYWORDS: Final = {
    "current_timestamp": "timestamptz",
    "localtimestamp": "timestamp",
    "current_date": "date",
    "current_time": "timetz",
    "localtime": "time",
}
"""Holds the type of each keyword that `sql_rewriting` turns into the call of a function."""
HELPERS: Final = f"""
SET check_function_bodies = off;
CREATE FUNCTION pg_catalog.quorker_reading(int) RETURNS bigint STABLE SECURITY DEFINER LANGUAGE sql
    AS $$ SELECT pg_catalog.pg_read_file('{CLOCK_FILE}', $1 * {DIGITS}, {DIGITS})::bigint $$;
CREATE FUNCTION pg_catalog.quorker_refuse(text) RETURNS bool LANGUAGE plpgsql
    AS $$ BEGIN RAISE USING ERRCODE = '{REFUSAL}', MESSAGE = $1; END $$;
CREATE FUNCTION pg_catalog.quorker_seed_uuids() RETURNS event_trigger SECURITY DEFINER LANGUAGE plpgsql AS $$
    DECLARE found regprocedure;
    BEGIN
        FOR found IN SELECT oid FROM pg_proc
            WHERE proname IN ('uuid_generate_v4', 'gen_random_uuid') AND probin IS NOT NULL
        LOOP
            EXECUTE format('CREATE OR REPLACE FUNCTION %s RETURNS uuid RETURN pg_catalog.gen_random_uuid()', found);
        END LOOP;
    END $$ SET search_path = pg_catalog;
CREATE EVENT TRIGGER quorker_seed_uuids ON ddl_command_end WHEN TAG IN ('CREATE EXTENSION')
    EXECUTE FUNCTION quorker_seed_uuids()
"""


def settings(version: int) -> str:
    timeouts = "".join(f"{PREFIX}{name} = 0\n" for name in TIMEOUTS)
    return SETTINGS + timeouts + ("io_method = sync\n" if version >= 18 else "")


def definitions(version: int) -> Iterator[str]:
    """Yield the statements that replace the functions."""
    yield HELPERS
    functions = {**REPLACED, **(REPLACED_FROM_18 if version >= 18 else {})}
    for head in functions:
        yield f"ALTER FUNCTION pg_catalog.{head.replace(' = 0', '')} RENAME TO real_{head.partition('(')[0]}"
    for word, kind in CLOCK_KEYWORDS.items():
        functions[f"{word}()"] = f"{kind} STABLE", f"now()::{kind}"
        if kind != "date":
            functions[f"{word}(int)"] = f"{kind} STABLE", f"timestamptz(now(), least($1, 6))::{kind}"
    for head, (kind, body) in functions.items():
        yield f"CREATE FUNCTION pg_catalog.{head} RETURNS {kind} LANGUAGE sql AS $$ SELECT {body} $$"
    yield from (f"GRANT SET ON PARAMETER {PREFIX}{name} TO PUBLIC" for name in TIMEOUTS)


def ownership(user: str, database: str) -> Iterator[str]:
    """Yield the statements that give the database its name and its owner."""
    yield f"CREATE ROLE {quoted(user)} LOGIN CREATEROLE"
    yield f"CREATE ROLE {READER} LOGIN BYPASSRLS IN ROLE {quoted(user)}, pg_read_all_data"
    yield f"ALTER DATABASE postgres OWNER TO {quoted(user)}"
    if database != "postgres":
        yield f"ALTER DATABASE postgres RENAME TO {quoted(database)}"


def removal(template: str) -> tuple[str, str]:
    """Return the statements that drop a template, whose files each run would have to copy."""
    return f"ALTER DATABASE {template} IS_TEMPLATE false", f"DROP DATABASE {template}"


def quoted(name: str) -> str:
    return '"' + name.replace('"', '""') + '"'

"""Records the rows that a trial changes in PostgreSQL, and undoes the changes.

A trigger on each table logs every version of a row that appears or disappears, in the transaction
that causes it. So the log has exactly the committed changes, including those of cascades and other
triggers, and its cost does not depend on the size of the tables. A version is identified by its
physical address and its transaction, so a table needs no primary key.

Restoring a row runs the user's code, such as a check constraint. That is done by a role that is no
superuser, so this code cannot reach real files either.
"""

import json
from collections import defaultdict
from decimal import Decimal
from typing import Any, Final

from quorker_core.errors import InvalidInput
from quorker_sim.programs.databases.postgres.backend import QueryFailed
from quorker_sim.programs.databases.postgres.bridge import Bridge
from quorker_sim.programs.databases.postgres.catalog import ADMIN, READER
from quorker_sim.races.comparison import Change, row_of

ROLE: Final = "quorker_races"
OF_USER: Final = "::regnamespace::text !~ '^(pg_|information_schema$|quorker_races$)'"
FORMATS: Final = """SET search_path = pg_catalog SET TimeZone = UTC SET DateStyle = ISO
    SET IntervalStyle = postgres SET extra_float_digits = 1"""
INSTALL: Final = f"""
SET search_path = pg_catalog;
CREATE ROLE {ROLE} LOGIN BYPASSRLS IN ROLE {READER}, pg_write_all_data;
ALTER ROLE {ROLE} SET session_replication_role = replica;  -- no triggers, rules or foreign keys
CREATE SCHEMA quorker_races AUTHORIZATION {ROLE};
SET ROLE {ROLE};
CREATE UNLOGGED TABLE quorker_races.log (rel oid, address tid, maker text, sign int, image text, cells text);
CREATE UNLOGGED TABLE quorker_races.definitions (tag text);
CREATE VIEW quorker_races.net AS SELECT rel, address, image, min(cells) cells, sum(sign) sign
    FROM quorker_races.log GROUP BY rel, address, maker, image HAVING sum(sign) <> 0;

CREATE FUNCTION quorker_races.log_row() RETURNS trigger SECURITY DEFINER LANGUAGE plpgsql {FORMATS} AS $$
BEGIN
    IF TG_OP = 'TRUNCATE' THEN
        EXECUTE format('INSERT INTO quorker_races.log
            SELECT tableoid, ctid, xmin, -1, (t.*)::text, to_json(t.*) FROM ONLY %s t', TG_RELID::regclass);
    END IF;
    IF TG_OP IN ('UPDATE', 'DELETE') THEN
        INSERT INTO quorker_races.log VALUES (TG_RELID, OLD.ctid, OLD.xmin, -1, OLD::text, to_json(OLD));
    END IF;
    IF TG_OP IN ('UPDATE', 'INSERT') THEN
        INSERT INTO quorker_races.log VALUES (TG_RELID, NEW.ctid, NEW.xmin, 1, NEW::text, to_json(NEW));
    END IF;
    RETURN NULL;
END $$;

CREATE FUNCTION quorker_races.log_definition() RETURNS event_trigger SECURITY DEFINER LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO quorker_races.definitions
        SELECT command_tag FROM pg_event_trigger_ddl_commands() WHERE schema_name IS DISTINCT FROM 'pg_temp';
END $$;

CREATE FUNCTION quorker_races.undo() RETURNS void LANGUAGE plpgsql SET enable_seqscan = off AS $$
DECLARE changed record;
BEGIN
    FOR changed IN
        SELECT (pg_identify_object('pg_class'::regclass, rel, 0)).identity AS name,
            array_agg(address) FILTER (WHERE sign > 0) AS added,
            array_agg(image ORDER BY address) FILTER (WHERE sign < 0) AS removed,
            (SELECT string_agg(quote_ident(attname), ',') FROM pg_attribute
                WHERE attrelid = rel AND attnum > 0 AND NOT attisdropped AND attgenerated = '') AS columns
        FROM quorker_races.net GROUP BY rel ORDER BY rel
    LOOP
        EXECUTE format('DELETE FROM ONLY %s WHERE ctid = ANY($1)', changed.name) USING changed.added;
        CONTINUE WHEN changed.removed IS NULL;
        EXECUTE format('INSERT INTO %1$s (%2$s) OVERRIDING SYSTEM VALUE SELECT %2$s FROM unnest($1::%1$s[])',
            changed.name, changed.columns) USING changed.removed;
    END LOOP;
END $$;

RESET ROLE;
DO $$ DECLARE name regclass; BEGIN
    FOR name IN SELECT oid FROM pg_class WHERE relkind = 'r' AND relnamespace{OF_USER} ORDER BY oid LOOP
        EXECUTE format('CREATE TRIGGER quorker_rows AFTER INSERT OR UPDATE OR DELETE ON %1$s
                FOR EACH ROW EXECUTE FUNCTION quorker_races.log_row();
            CREATE TRIGGER quorker_truncate BEFORE TRUNCATE ON %1$s EXECUTE FUNCTION quorker_races.log_row()', name);
    END LOOP;
END $$;
CREATE EVENT TRIGGER quorker_definitions ON ddl_command_end EXECUTE FUNCTION quorker_races.log_definition()
"""
NAMES: Final = f"""
SELECT leaf.oid::bigint, concat(nullif(nspname, 'public') || '.', root.relname)
FROM pg_class leaf JOIN pg_class root ON root.oid = coalesce(pg_partition_root(leaf.oid), leaf.oid)
JOIN pg_namespace ON pg_namespace.oid = root.relnamespace WHERE leaf.relkind = 'r' AND leaf.relnamespace{OF_USER}
"""
UNSTOPPABLE: Final = "SELECT tgname::text FROM pg_trigger WHERE tgenabled IN ('A', 'R') ORDER BY 1"
NOT_VALID: Final = "SELECT conname::text FROM pg_constraint WHERE NOT convalidated ORDER BY 1"
FORGET: Final = "DELETE FROM quorker_races.log"


class ChangeLog:
    """Follows one database from now on. The names of its tables get `prefix`. All methods raise
    `InvalidInput`."""

    def __init__(self, bridge: Bridge, prefix: str) -> None:
        self._bridge = bridge
        self._not_valid = list[str]()
        with bridge.unnoticed():
            self._backend = bridge.connect_as(ADMIN)
            self.ask(INSTALL)
            self._backend.close()
            self._backend = bridge.connect_as(ROLE)
        self._names = {oid: prefix + name for oid, name in self.ask(NAMES)}
        self._not_valid += [name for (name,) in self.ask(NOT_VALID)]
        for (name,) in self.ask(UNSTOPPABLE):
            raise InvalidInput(
                f"the trigger {name!r} would fire while Races restores rows: "
                "enable it without ALWAYS or REPLICA in the setup of Postgres"
            )

    def ask(self, sql: str) -> list[tuple[Any, ...]]:
        try:
            with self._bridge.unnoticed():
                return self._backend.run(sql)
        except QueryFailed as error:
            raise InvalidInput(
                f"Races cannot restore the rows of {self._bridge.process.name} ({str(error)!r}): "
                + self._remedy(str(error))
            ) from None

    def _remedy(self, error: str) -> str:
        for name in (name for name in self._not_valid if f'constraint "{name}"' in error):
            return (
                f"a call has changed an old row that breaks {name!r}, which is NOT VALID. "
                "Correct that row or drop the constraint in the setup of Postgres"
            )
        return "end each transaction, and change the schema only in the setup"

    def changes(self) -> dict[str, Change]:
        """Return the changes since `undo` or `forget`, by table. Partitions count as one table."""
        changes = defaultdict[str, Change](lambda: Change([], []))
        for oid, sign, cells in self.ask(
            "SELECT rel::bigint, sign, cells FROM quorker_races.net ORDER BY 1, 3"
        ):
            change = changes[self._names[oid]]
            (change.added if sign > 0 else change.removed).append(
                row_of(json.loads(cells, parse_float=Decimal))
            )
        return dict(changes)

    def definitions(self) -> list[str]:
        """Return the kinds of statements that cannot be undone, such as "CREATE TABLE"."""
        return [tag for (tag,) in self.ask("SELECT DISTINCT tag FROM quorker_races.definitions ORDER BY 1")]

    def undo(self) -> None:
        self.ask(f"SELECT quorker_races.undo(); {FORGET}")

    def forget(self) -> None:
        self.ask(f"{FORGET}; DELETE FROM quorker_races.definitions")

"""Saves each item in a durable workflow of DBOS."""

import notes
from dbos import DBOS

DBOS(config={"name": "shop", "system_database_url": "sqlite:////data/dbos.db", "run_admin_server": False})
save = DBOS.step()(notes.save)


@DBOS.workflow()
def order(item):
    DBOS.sleep(0.2)
    save(item)


DBOS.launch()
notes.web(lambda item: DBOS.start_workflow(order, item)).run("0.0.0.0", 8000)

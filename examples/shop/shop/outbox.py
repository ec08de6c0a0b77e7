"""Jobs that must not be lost: rows that are stored in the same transaction as the order.

`move` enqueues a job for each row, then deletes the row. If it dies in between, the next call finds
the row again, and the unique key finds the job.
"""

from datetime import timedelta
from typing import Any
from uuid import uuid4

from sqlalchemy import JSON, delete, select
from sqlalchemy.orm import Mapped, Session, mapped_column

from quorker import App, Rejected, Task
from shop.database import Table, engine


class WaitingJob(Table):
    __tablename__ = "outbox"
    position: Mapped[int] = mapped_column(primary_key=True)
    key: Mapped[str] = mapped_column(unique=True, default=lambda: uuid4().hex)
    task: Mapped[str]
    args: Mapped[list[Any]] = mapped_column(JSON)


def add(session: Session, task: Task[..., Any], *args: Any) -> None:
    """Enqueue a job soon after the session has committed. Raises `BadPayload` at once."""
    task.call(*args)
    session.add(WaitingJob(task=task.name, args=list(args)))


def move(app: App) -> None:
    """Enqueue the jobs that wait in the table, the oldest first."""
    known = WaitingJob.task.in_(app.tasks)  # during a deploy, newer workers may have others
    over_quota: set[str] = set()
    with Session(engine) as session:
        for key, task, args in session.execute(
            select(WaitingJob.key, WaitingJob.task, WaitingJob.args)
            .where(known)
            .order_by(WaitingJob.position)
        ).all():
            call = app.tasks[task].using(unique=key, unique_for=timedelta(days=1)).call(*args)
            tenant = call.job.start.tenant if call.job.start else ""
            if tenant in over_quota:
                continue  # this tenant's rows stay in order, and other tenants do not wait for them
            try:
                call.enqueue()
            except Rejected as refused:
                if refused.reason != "over_quota":
                    raise
                over_quota.add(tenant)
                continue
            session.execute(delete(WaitingJob).where(WaitingJob.key == key))
            session.commit()

"""Serves the items with FastAPI and SQLModel, on PostgreSQL."""

from fastapi import FastAPI
from sqlmodel import Field, Session, SQLModel, create_engine, select


class Item(SQLModel, table=True):
    name: str = Field(primary_key=True)


engine = create_engine("postgresql+psycopg://postgres@db/postgres", pool_pre_ping=True)
app = FastAPI()


def create_tables():
    SQLModel.metadata.create_all(engine)


@app.post("/add/{name}")
def add(name: str):
    with Session(engine) as session, session.begin():
        session.merge(Item(name=name))


@app.get("/list")
def listing():
    with Session(engine) as session:
        return session.exec(select(Item.name)).all()

"""A small shop with ten bugs. With FIXED=1 in its environment, all ten are fixed.

Ids, tokens and times are everywhere, as in real tables. `login` and `edit` have no bug.
"""

import os
import secrets
import time
from datetime import UTC, datetime

from fastapi import FastAPI, HTTPException
from sqlalchemy import create_engine, text
from sqlalchemy.exc import IntegrityError, OperationalError
from sqlalchemy.orm import Session

FIXED = os.environ.get("FIXED") == "1"
LOCK = " FOR UPDATE" * FIXED
SCHEMA = f"""
CREATE TABLE customer (id serial PRIMARY KEY, email text UNIQUE, balance int DEFAULT 100,
    is_admin bool DEFAULT false, last_login timestamptz, last_device text, joined timestamptz DEFAULT now());
CREATE TABLE login (token text PRIMARY KEY, customer int REFERENCES customer, expires bigint);
CREATE TABLE item (id serial PRIMARY KEY, name text, stock int, likes int DEFAULT 0, changed timestamptz);
CREATE TABLE page (id serial PRIMARY KEY, body text, version int DEFAULT 1);
CREATE TABLE coupon (code text PRIMARY KEY, used_at timestamptz);
CREATE TABLE credit (id uuid PRIMARY KEY DEFAULT gen_random_uuid(), customer int, cents int);
CREATE TABLE tag (id serial PRIMARY KEY, name text {"UNIQUE" * FIXED});
CREATE TABLE seat (id serial PRIMARY KEY, customer int, at timestamptz DEFAULT now());
CREATE TABLE purchase (id serial PRIMARY KEY, number text, customer int);
CREATE TABLE line (id serial PRIMARY KEY, purchase int REFERENCES purchase, item int);
CREATE TABLE payment (id serial PRIMARY KEY, key text {"UNIQUE" * FIXED}, cents int);
INSERT INTO customer (email, is_admin) VALUES ('ann', true), ('bob', true);
INSERT INTO item (name, stock) VALUES ('lamp', 10);
INSERT INTO page (body) VALUES ('old');
INSERT INTO coupon VALUES ('TEN')
"""
engine = create_engine("postgresql+psycopg://postgres@db/postgres")
api = FastAPI()


def migrate():
    with engine.begin() as db:
        db.execute(text(SCHEMA))


def sql(db, statement, **values):
    return db.execute(text(statement), values)


@api.post("/like")
def like():  # 1: a lost update
    with engine.begin() as db:
        likes = sql(db, "SELECT likes FROM item WHERE id = 1" + LOCK).scalar()
        sql(db, "UPDATE item SET likes = :n, changed = now() WHERE id = 1", n=likes + 1)


@api.post("/rename")
def rename():  # 2: saving the whole row undoes what another view has written
    with engine.begin() as db:
        stock, likes = sql(db, "SELECT stock, likes FROM item WHERE id = 1" + LOCK).one()
        sql(db, "UPDATE item SET name = 'light', stock = :s, likes = :n WHERE id = 1", s=stock, n=likes)


@api.post("/redeem")
def redeem():  # 3: a coupon is spent twice
    with engine.begin() as db:
        if sql(db, "SELECT used_at FROM coupon WHERE code = 'TEN'" + LOCK).scalar():
            raise HTTPException(410)
        sql(db, "INSERT INTO credit (customer, cents) VALUES (1, 1000)")
        sql(db, "UPDATE coupon SET used_at = :now WHERE code = 'TEN'", now=datetime.now(UTC))


@api.post("/tag")
def tag():  # 4: get_or_create without a constraint
    with engine.begin() as db:
        if not sql(db, "SELECT id FROM tag WHERE name = 'sale'").scalar():
            sql(db, "INSERT INTO tag (name) VALUES ('sale') ON CONFLICT DO NOTHING")


@api.post("/resign/{who}")
def resign(who: int):  # 5: write skew leaves no admin
    with engine.begin() as db:
        if {*sql(db, "SELECT id FROM customer WHERE is_admin ORDER BY id" + LOCK).scalars()} <= {who}:
            raise HTTPException(403)
        sql(db, "UPDATE customer SET is_admin = false WHERE id = :who", who=who)


@api.post("/seat")
def seat():  # 6: the limit of five seats is exceeded
    with engine.begin() as db:
        if FIXED:
            sql(db, "SELECT pg_advisory_xact_lock(1)")
        if sql(db, "SELECT count(*) FROM seat").scalar() >= 5:
            raise HTTPException(409)
        sql(db, "INSERT INTO seat (customer) VALUES (1)")


@api.post("/signup")
def signup():  # 7: an IntegrityError becomes status 500
    try:
        with engine.begin() as db:
            if sql(db, "SELECT id FROM customer WHERE email = 'cy'").scalar():
                raise HTTPException(400)
            sql(db, "INSERT INTO customer (email) VALUES ('cy')")
    except IntegrityError:
        if not FIXED:
            raise
        raise HTTPException(409) from None


@api.post("/give/{source}/{target}")
def give(source: int, target: int):  # 8: a deadlock
    changes = [(source, -5), (target, 5)]
    if FIXED:
        changes.sort()
    with engine.begin() as db:
        for who, amount in changes:
            sql(db, "UPDATE customer SET balance = balance + :n WHERE id = :who", n=amount, who=who)


def add_purchase(db):
    statement = "INSERT INTO purchase (number, customer) VALUES (:number, 1) RETURNING id"
    return sql(db, statement, number=secrets.token_hex(4)).scalar()


@api.post("/buy")
def buy():  # 9: two commits, and a crash between them
    with Session(engine) as db:
        purchase = add_purchase(db)
        if not FIXED:
            db.commit()
        sql(db, "INSERT INTO line (purchase, item) VALUES (:purchase, 1)", purchase=purchase)
        sql(db, "UPDATE item SET stock = stock - 1 WHERE id = 1")
        db.commit()


@api.post("/pay/{key}")
def pay(key: str):  # 10: a retry after a lost reply pays twice
    for _ in range(2):
        try:
            with engine.begin() as db:
                sql(db, "INSERT INTO payment (key, cents) VALUES (:key, 500) ON CONFLICT DO NOTHING", key=key)
            return
        except OperationalError:
            time.sleep(0.05)
    raise HTTPException(503)


@api.post("/login/{device}")
def login(device: str):  # harmless: a crash between the commits loses only the name of the device
    with Session(engine) as db:
        sql(db, "INSERT INTO login VALUES (:t, 1, :e)", t=secrets.token_urlsafe(), e=int(time.time()) + 3600)
        sql(db, "UPDATE customer SET last_login = now() WHERE id = 1")
        db.commit()
        sql(db, "UPDATE customer SET last_device = :device WHERE id = 1", device=device)
        db.commit()


@api.post("/edit")
def edit():  # harmless: the loser gets a clean 409
    with engine.begin() as db:
        seen = sql(db, "SELECT version FROM page").scalar()
        if not sql(db, "UPDATE page SET body = 'new', version = :v + 1 WHERE version = :v", v=seen).rowcount:
            raise HTTPException(409)

"""Mirrors a prefix into SQLite: python3 mirror.py FILE PREFIX NODE..

It can be killed at any time, and continues where it stopped. See docs/watch.md.
"""

import base64
import os
import sqlite3
import sys
import time

from kvstore import Client

SCHEMA = """
PRAGMA journal_mode = WAL;
CREATE TABLE IF NOT EXISTS rows (key TEXT PRIMARY KEY, value BLOB NOT NULL);
CREATE TABLE IF NOT EXISTS position (id INTEGER PRIMARY KEY, token TEXT NOT NULL);
INSERT OR IGNORE INTO position VALUES (1, '0');
"""


def mirror(kv: Client, prefix: str, db: sqlite3.Connection) -> None:
    """Runs for ever. If another program locks the file, it begins again at the stored token."""
    while True:
        try:
            follow(kv, prefix, db)
        except sqlite3.OperationalError as error:
            if "is locked" not in str(error):
                raise
            print(f"{error}; trying again", file=sys.stderr, flush=True)
            db.rollback()
            time.sleep(1)


def follow(kv: Client, prefix: str, db: sqlite3.Connection) -> None:
    db.executescript(SCHEMA)
    (token,) = db.execute("SELECT token FROM position").fetchone()
    is_complete = True
    for line in kv.watch(prefix, after=token, on_break=db.rollback):
        if line.get("state") == "begin":
            print("fetching all keys:", line.get("reason"), flush=True)
            db.execute("DELETE FROM rows")
            is_complete = False
        elif line.get("state") == "end":
            is_complete = True
        elif line.get("deleted"):
            db.execute("DELETE FROM rows WHERE key = ?", [line["key"]])
        elif "key" in line:
            value = line["value"].encode() if "value" in line else base64.b64decode(line["base64"])
            db.execute("INSERT OR REPLACE INTO rows VALUES (?, ?)", [line["key"], value])
        # Rows are committed only with the token that follows them. Readers keep the old rows until a state is complete.
        if "next" in line and is_complete and (db.in_transaction or line["next"] != token):
            token = line["next"]
            db.execute("UPDATE position SET token = ?", [token])
            db.commit()


if __name__ == "__main__":
    if len(sys.argv) < 4:
        sys.exit(__doc__)
    mirror(Client(sys.argv[3:], os.environ.get("CLIENT_TOKEN")), sys.argv[2], sqlite3.connect(sys.argv[1]))

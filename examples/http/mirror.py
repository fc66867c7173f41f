"""Mirrors a bucket with changes=true into SQLite. It can be stopped at any moment and started again.

Usage: python3 mirror.py http://127.0.0.1:7400[,URL...] BUCKET FILE [--once]
"""

import base64
import json
import sqlite3
import sys
import time
from http.client import HTTPException
from urllib.error import HTTPError
from urllib.parse import urlencode
from urllib.request import urlopen

endpoints, bucket, path = sys.argv[1].split(","), sys.argv[2], sys.argv[3]
once = "--once" in sys.argv[4:]

db = sqlite3.connect(path)
db.executescript("""
    CREATE TABLE IF NOT EXISTS objects (key BLOB PRIMARY KEY, value BLOB, expires_at TEXT);
    CREATE TABLE IF NOT EXISTS position (cursor TEXT);
""")


def decode(text):
    return base64.urlsafe_b64decode(text + "=" * (-len(text) % 4))


def fetch_page():
    query = {"values": "true", "wait": "0s" if once else "30s"}
    query.update(("cursor", cursor) for (cursor,) in db.execute("SELECT cursor FROM position"))
    with urlopen(f"{endpoints[0]}/v1/buckets/{bucket}/changes?{urlencode(query)}", timeout=40) as response:
        return json.load(response)


def apply(page):
    with db:  # One transaction, so that the cursor always matches the rows.
        for change in page["changes"]:
            key = decode(change["key_b64"])
            if change["deleted"]:
                db.execute("DELETE FROM objects WHERE key = ?", (key,))
            else:
                newest = decode(change["values"][0]["value_b64"])
                db.execute("REPLACE INTO objects VALUES (?, ?, ?)", (key, newest, change.get("expires_at")))
        # The feed reports nothing when a value expires.
        db.execute("DELETE FROM objects WHERE julianday(expires_at) <= julianday('now')")
        db.execute("DELETE FROM position")
        db.execute("INSERT INTO position VALUES (?)", (page["cursor"],))


while True:
    try:
        page = fetch_page()
    except (OSError, HTTPException) as error:
        status = error.code if isinstance(error, HTTPError) else 503
        if status == 410:  # Changes were lost, so the copy may have keys that no longer exist.
            db.executescript("BEGIN; DELETE FROM objects; DELETE FROM position; COMMIT;")
        elif status < 500:
            sys.exit(error.read().decode())
        else:  # A cursor works on any node.
            print(f"{endpoints[0]}: {error}; retrying", file=sys.stderr)
            endpoints.append(endpoints.pop(0))
            time.sleep(0.5)
        continue
    apply(page)
    if once and not page["more"]:
        break

print(db.execute("SELECT count(*) FROM objects").fetchone()[0], "keys")

"""Mirrors a bucket with changes=true into SQLite. It can be stopped at any moment and started again."""

import argparse
import sqlite3
import sys
import time

from quorate import Client, CursorExpiredError, RequestError

SCHEMA = """
    CREATE TABLE IF NOT EXISTS objects (key PRIMARY KEY, value BLOB, expires_at TEXT);
    CREATE TABLE IF NOT EXISTS position (cursor TEXT);
"""


def apply(db, page):
    with db:  # One transaction, so that the cursor always matches the rows.
        for change in page.changes:
            if change.exists:
                newest = change.siblings[0]
                expires_at = newest.expires_at and newest.expires_at.isoformat()
                db.execute("REPLACE INTO objects VALUES (?, ?, ?)", (change.key, newest.value, expires_at))
            else:
                db.execute("DELETE FROM objects WHERE key = ?", (change.key,))
        # The feed reports nothing when a value expires.
        db.execute("DELETE FROM objects WHERE julianday(expires_at) <= julianday('now')")
        db.execute("DELETE FROM position")
        db.execute("INSERT INTO position VALUES (?)", (page.cursor,))


def mirror(bucket, db, follow):
    while True:
        (cursor,) = db.execute("SELECT cursor FROM position").fetchone() or [None]
        try:
            for page in bucket.changes(cursor=cursor, follow=follow):
                apply(db, page)
            return
        except CursorExpiredError:  # Changes were lost, so the copy may have keys that no longer exist.
            db.executescript("BEGIN; DELETE FROM objects; DELETE FROM position; COMMIT;")
        except RequestError as error:
            if not error.is_transient:
                sys.exit(str(error))
            print(f"{error}; retrying", file=sys.stderr)
            time.sleep(1)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("endpoints", help="the nodes' URLs, separated by commas")
    parser.add_argument("bucket")
    parser.add_argument("file")
    parser.add_argument("--once", action="store_true", help="stop after catching up")
    arguments = parser.parse_args()

    db = sqlite3.connect(arguments.file)
    db.executescript(SCHEMA)
    with Client(arguments.endpoints) as client:
        mirror(client.bucket(arguments.bucket), db, follow=not arguments.once)
    print(db.execute("SELECT count(*) FROM objects").fetchone()[0], "keys")


if __name__ == "__main__":
    main()

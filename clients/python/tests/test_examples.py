"""Runs the examples in the documentation and in examples/, from a directory outside the checkout."""

import os
import re
import sqlite3
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest
from cluster import DEADLINE

CHECKOUT = Path(os.environ["QUORATE_CHECKOUT"])
EXAMPLES = CHECKOUT / "clients/python/examples"
PAGES = ["clients/python/README.md", "docs/guides/http-clients.md", "docs/guides/expiry.md"]


def python(directory, *arguments):
    done = subprocess.run([sys.executable, *arguments], cwd=directory, capture_output=True, text=True, timeout=DEADLINE)
    assert done.returncode == 0, done.stderr
    return done.stdout.splitlines()


def check_page(page, cluster, directory):
    program = "\n".join(re.findall(r"^```python\n(.*?)^```", (CHECKOUT / page).read_text(), re.MULTILINE | re.DOTALL))
    # Allow for a busy machine.
    program = re.sub(r"Client\((.*?)\)", r"Client(\1, timeout=30, max_attempts=100)", program)
    program = re.sub(r"http://127\.0\.0\.1:74(\d)0", lambda match: cluster.endpoints[int(match[1])], program)
    expected = re.findall(r"# => (.*)", program)
    assert expected
    assert python(directory, "-c", program) == expected


@pytest.mark.parametrize("page", PAGES)
def test_a_pages_examples_print_the_documented_output(cluster, client, tmp_path, page):
    client.bucket("carts").delete("ada")
    check_page(page, cluster, tmp_path)


def test_the_mirror_continues_where_it_stopped(cluster, client, tmp_path, key):
    def mirror(endpoint):
        python(tmp_path, EXAMPLES / "mirror.py", endpoint, "feed", "copy.db", "--once")
        with closing(sqlite3.connect(tmp_path / "copy.db")) as db:
            return dict(db.execute("SELECT key, value FROM objects WHERE key LIKE ?", [f"{key}%"]))

    bucket = client.bucket("feed")
    bucket.put(f"{key}/ben", b"cake")
    bucket.put(f"{key}/cleo", b"jam", ttl=3600)
    assert mirror(f"{cluster.unused_endpoint},{cluster.endpoints[0]}") == {f"{key}/ben": b"cake", f"{key}/cleo": b"jam"}
    bucket.delete(f"{key}/ben")
    assert mirror(cluster.endpoints[2]) == {f"{key}/cleo": b"jam"}


def test_the_sweep_finds_no_stale_read_where_quorums_overlap(cluster, tmp_path):
    _, *lines = python(tmp_path, EXAMPLES / "sweep.py", ",".join(cluster.endpoints), "--samples=4")
    stale = {(int(r), int(w)): float(percent) for r, w, _, _, percent in map(str.split, lines)}
    assert len(stale) == 9
    assert [percent for (r, w), percent in stale.items() if r + w > 3] == [0] * 6
    assert "Stale reads" in (tmp_path / "sweep.svg").read_text()

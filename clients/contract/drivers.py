"""Passes the calls of scenarios to a client.

The driver of a library is a process that reads a `Call` and its `id` from each line of stdin, as JSON. It runs calls
concurrently, and prints `{"id", "result"}` or `{"id", "error", "message"}` for each. Values are JSON lists of strings:
a put stores its argument as the only item, and an update adds it to the union of the siblings.
"""

import itertools
import json
import os
import subprocess
import threading
from concurrent.futures import Future
from dataclasses import asdict, dataclass
from typing import Any, Literal, Protocol

DEADLINE = 120
"""Seconds after which a scenario stops waiting. Only a failing one waits this long."""


@dataclass(frozen=True)
class Call:
    op: str
    endpoint: str
    bucket: str
    key: str
    argument: Any
    handle: dict[str, Any]
    """The options of the handle, with the names and units of the Python client."""
    options: dict[str, Any]
    """The options of the call itself."""


ErrorKind = Literal["not_applied", "unknown", "superseded", "other"]
_EXIT_CODES: dict[int, ErrorKind] = {4: "not_applied", 6: "unknown", 7: "not_applied"}


class CallError(Exception):
    def __init__(self, kind: ErrorKind, message: str) -> None:
        super().__init__(kind, message)
        self.kind = kind


class Driver(Protocol):
    log: list[str]

    def call(self, call: Call) -> Any: ...
    def close(self) -> None: ...


class LibraryDriver:
    def __init__(self, command: list[str]) -> None:
        pipe = subprocess.PIPE
        self._process = subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=pipe, text=True)
        self._ids = itertools.count()
        self._replies: dict[int, Future[dict[str, Any]]] = {}
        self._input = threading.Lock()
        self.log: list[str] = []
        for read in (self._read_replies, self._read_log):
            threading.Thread(target=read, daemon=True).start()

    def call(self, call: Call) -> Any:
        assert self._process.stdin
        with self._input:
            number = next(self._ids)
            future = self._replies[number] = Future()
            print(json.dumps({"id": number, **asdict(call)}), file=self._process.stdin, flush=True)

        reply = future.result(DEADLINE)
        if "error" in reply:
            raise CallError(reply["error"], f"{call.op}: {reply['message']}")
        return reply["result"]

    def close(self) -> None:
        self._process.kill()
        self._process.wait()

    def _read_replies(self) -> None:
        for reply in map(json.loads, self._process.stdout or []):
            self._replies.pop(reply["id"]).set_result(reply)
        for future in list(self._replies.values()):
            future.set_exception(RuntimeError(f"the driver has exited: {''.join(self.log)}"))

    def _read_log(self) -> None:
        for line in self._process.stderr or []:
            self.log.append(line)


def run_command(binary: str, endpoint: str, *words: str, accepted: tuple[int, ...] = ()) -> str:
    """Returns the output of a command that exits with 0 or an `accepted` code."""
    environment = {name: value for name, value in os.environ.items() if not name.startswith("QUORATE_")}
    timeout = [] if any(word.startswith("--timeout") for word in words) else ["--timeout=20s"]
    command = [binary, *words, f"--endpoint={endpoint}", *timeout]
    done = subprocess.run(command, capture_output=True, text=True, env=environment, timeout=DEADLINE)
    if done.returncode not in (0, *accepted):
        message = f"{' '.join(words)}: exit code {done.returncode}: {done.stderr}"
        raise CallError(_EXIT_CODES.get(done.returncode, "other"), message)
    return done.stdout


def _flag(name: str, value: Any) -> str:
    if name in ("r", "w"):
        return f"-{name}{value}"
    flag = f"--{name.replace('_', '-')}"
    return flag if value is True else f"{flag}={value}{'s' * (name == 'timeout')}"


class CommandDriver:
    """Runs each call as a command. It has no handles, and its `update` is `resolve`, which needs siblings."""

    def __init__(self, binary: str) -> None:
        self._binary = binary
        self.log: list[str] = []

    def call(self, call: Call) -> Any:
        def run(*words: str, accepted: tuple[int, ...] = ()) -> str:
            flags = itertools.starmap(_flag, call.options.items())
            return run_command(self._binary, call.endpoint, *words, *flags, accepted=accepted)

        not_found, has_siblings = 3, 5
        target = call.bucket, call.key
        match call.op:
            case "get":
                output = run("get", *target, "-ojson", accepted=(not_found, has_siblings))
                siblings = json.loads(output)["siblings"] if output else []
                values = [json.loads(sibling["value"]) for sibling in siblings if not sibling.get("deleted")]
                return {"values": values, "has_concurrent_delete": len(values) < len(siblings)}
            case "put":
                run("put", *target, json.dumps([call.argument]))
            case "advance":
                return "superseded" not in json.loads(run("put", *target, json.dumps([call.argument]), "-ojson"))
            case "delete":
                run("delete", *target, accepted=(not_found,))
            case "touch":
                return bool(run("touch", *target, "-ojson", accepted=(not_found,)))
            case "increment":
                return int(run("incr", *target))
            case "remove":
                run("patch", *target, f"--remove={call.argument}")
            case "update":
                seen = json.loads(run_command(self._binary, call.endpoint, "siblings", *target, "-ojson"))
                old = [json.loads(sibling["value"]) for sibling in seen["object"]["siblings"] if sibling.get("value")]
                merged = sorted({call.argument}.union(*old))
                run("resolve", *target, f"--value={json.dumps(merged)}", f"--seen={seen['seen']}")
                return merged
            case "ensure":
                settings = [f"{name}={json.dumps(value)}" for name, value in call.argument.items()]
                run("bucket", "set", call.bucket, *settings, "--wait=3s")
            case _:
                raise ValueError(f"unknown operation {call.op}")
        return None

    def close(self) -> None:
        pass

"""The runners, which carry out the steps of plans with threads or with asyncio."""

import asyncio
import inspect
import threading
import time
from contextlib import closing, suppress
from functools import partial
from typing import TypeVar

from ._connections import AsyncPool, BlockingPool
from ._failover import Nodes
from ._http import Exchange
from ._plan import Call, Plan, Reply, Sleep, Spawn
from ._process import PerProcess
from ._trace import background_context

R = TypeVar("R")

_CLOSED = "the client is closed; create a new one"


class BlockingRunner:
    def __init__(self, nodes: Nodes) -> None:
        self._pool = PerProcess(partial(BlockingPool, nodes.endpoints, nodes.tls))
        self._is_closed = False

    def close(self) -> None:
        self._is_closed = True
        self._pool.get().close()

    def run(self, plan: Plan[R]) -> R:
        reply: Reply = None
        # Closing runs the plan's `finally` blocks at once after an interrupt.
        with closing(plan):
            while True:
                try:
                    step = plan.send(reply)
                except StopIteration as end:
                    result: R = end.value
                    return result
                reply = None
                match step:
                    case Exchange():
                        reply = self._send(step)
                    case Sleep():
                        self._sleep(step)
                    case Spawn():
                        self._spawn(step)
                    case Call():
                        self._call(step)

    def _send(self, step: Exchange) -> Reply:
        if self._is_closed:
            raise RuntimeError(_CLOSED)
        return self._pool.get().send(step)

    def _sleep(self, step: Sleep) -> None:
        if step.until is None:
            time.sleep(step.seconds)
            return
        event = threading.Event()
        with step.until.notifying(event.set):
            event.wait(step.seconds)

    def _spawn(self, step: Spawn) -> None:
        def run() -> None:
            try:
                self.run(step.plan)
            except RuntimeError:
                if not self._is_closed:
                    raise
            finally:
                step.on_end()

        try:
            threading.Thread(target=background_context().run, args=[run], name="quorate", daemon=True).start()
        except RuntimeError:
            step.on_end()
            raise

    def _call(self, step: Call) -> None:
        try:
            step.result = step.function()
        except BaseException as error:
            step.error = error


class AsyncRunner:
    def __init__(self, nodes: Nodes) -> None:
        self._nodes = nodes
        self._pools: PerProcess[dict[asyncio.AbstractEventLoop, AsyncPool]] = PerProcess(dict)
        self._tasks: PerProcess[set[asyncio.Task[None]]] = PerProcess(set)
        self._is_closed = False

    async def close(self) -> None:
        self._is_closed = True
        if tasks := self._tasks.get():
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks)
        await self._pool().close()

    def _pool(self) -> AsyncPool:
        """Returns the pool of the running event loop, because a connection works only in the loop that opened it."""
        pools, loop = self._pools.get(), asyncio.get_running_loop()
        if loop not in pools:
            # A closed loop can no longer close its connections, so the garbage collector does.
            for other in list(pools):
                if other.is_closed():
                    pools.pop(other, None)
            pools[loop] = AsyncPool(self._nodes.endpoints, self._nodes.tls)
        return pools[loop]

    async def run(self, plan: Plan[R]) -> R:
        # A hit in the near cache has no steps, so a loop of hits would otherwise keep its subscription from running.
        await asyncio.sleep(0)
        reply: Reply = None
        # Closing runs the plan's `finally` blocks at once after a cancellation.
        with closing(plan):
            while True:
                try:
                    step = plan.send(reply)
                except StopIteration as end:
                    result: R = end.value
                    return result
                reply = None
                match step:
                    case Exchange():
                        reply = await self._send(step)
                    case Sleep():
                        await self._sleep(step)
                    case Spawn():
                        self._spawn(step)
                    case Call():
                        await self._call(step)

    async def _send(self, step: Exchange) -> Reply:
        if self._is_closed:
            raise RuntimeError(_CLOSED)
        return await self._pool().send(step)

    async def _sleep(self, step: Sleep) -> None:
        if step.until is None:
            await asyncio.sleep(step.seconds)
            return
        event = asyncio.Event()
        with step.until.notifying(event.set), suppress(TimeoutError):
            async with asyncio.timeout(step.seconds):
                await event.wait()

    def _spawn(self, step: Spawn) -> None:
        async def run() -> None:
            try:
                await self.run(step.plan)
            except RuntimeError:
                if not self._is_closed:
                    raise

        tasks = self._tasks.get()
        task = asyncio.create_task(run(), name="quorate", context=background_context())
        tasks.add(task)
        task.add_done_callback(tasks.discard)
        task.add_done_callback(lambda _: step.on_end())

    async def _call(self, step: Call) -> None:
        try:
            result = step.function()
            step.result = await result if inspect.isawaitable(result) else result
        except BaseException as error:
            step.error = error

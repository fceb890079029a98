"""Where the handlers of `Table.process` run: in the calling thread, in a pool of threads, or in tasks."""

import asyncio
import inspect
import queue
import threading
from collections.abc import Awaitable, Coroutine
from typing import Any, Protocol, TypeVar

T = TypeVar("T")
# A job raises nothing.
Job = Coroutine[Any, Any, None]


def run_blocking(awaitable: Awaitable[T]) -> T:
    """Runs a coroutine that never suspends."""
    try:
        next(awaitable.__await__())
    except StopIteration as end:
        result: T = end.value
        return result
    raise AssertionError("a blocking call was suspended")


class Workers(Protocol):
    async def start(self, job: Job) -> None:
        """The caller starts no more jobs at once than there are workers."""

    async def resolve(self, result: object) -> object:
        """Awaits what a function of the program has returned, if that is possible here."""

    async def wait(self) -> None:
        """Waits until all jobs have ended."""

    async def close(self, is_aborted: bool) -> None:
        """Waits until all jobs have ended. If `is_aborted`, those that can be cancelled are cancelled first."""


class Threads:
    """A single worker is the calling thread, so its handler can use what is bound to that: SQLite, for example."""

    def __init__(self, count: int) -> None:
        self._jobs: queue.Queue[Job | None] = queue.Queue()
        self._threads: list[threading.Thread] = []
        for number in range(count if count > 1 else 0):
            self._threads.append(threading.Thread(target=self._work, name=f"watertable-worker-{number}", daemon=True))
            self._threads[-1].start()

    def _work(self) -> None:
        while job := self._jobs.get():
            run_blocking(job)
            self._jobs.task_done()

    async def start(self, job: Job) -> None:
        if self._threads:
            self._jobs.put(job)
        else:
            await job

    async def resolve(self, result: object) -> object:
        return result

    async def wait(self) -> None:
        self._jobs.join()

    async def close(self, is_aborted: bool) -> None:
        for _ in self._threads:
            self._jobs.put(None)
        for thread in self._threads:
            thread.join()


class Tasks:
    def __init__(self) -> None:
        self._tasks: set[asyncio.Task[None]] = set()

    async def start(self, job: Job) -> None:
        task = asyncio.create_task(job)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def resolve(self, result: object) -> object:
        if not inspect.isawaitable(result):
            return result
        # With a task of its own, a cancellation from inside the function can be told from that of the worker.
        task = asyncio.ensure_future(result)
        try:
            await asyncio.wait([task])
        except asyncio.CancelledError:
            task.cancel()
            await asyncio.gather(task, return_exceptions=True)
            raise
        if task.cancelled():
            raise RuntimeError("something that the function has awaited was cancelled")
        return task.result()

    async def wait(self) -> None:
        if self._tasks:
            await asyncio.wait(self._tasks)

    async def close(self, is_aborted: bool) -> None:
        try:
            if not is_aborted:
                await self.wait()
        finally:
            for task in self._tasks:
                task.cancel()
            await self.wait()

"""Work that outlives its caller: its result, and its failures with and without a caller."""

import asyncio
import gc

import pytest

from penstock.node.process.scheduling import shielded
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason


async def test_a_caller_gets_the_result_or_the_error():
    async def refuse():
        raise PenstockError(Reason.OVERLOADED, "busy")

    assert await shielded(asyncio.sleep(0, "result")) == "result"
    with pytest.raises(PenstockError, match="busy"):
        await shielded(refuse())


@pytest.mark.parametrize(("error", "is_reported"), [(PenstockError(Reason.OVERLOADED, ""), False), (KeyError(), True)])
async def test_after_the_caller_has_left_only_a_bug_is_reported(error, is_reported):
    loop, reports = asyncio.get_running_loop(), []
    loop.set_exception_handler(lambda _, context: reports.append(context["exception"]))
    work = loop.create_future()
    caller = asyncio.create_task(shielded(work))
    await asyncio.sleep(0)
    caller.cancel()
    await asyncio.wait([caller])
    work.set_exception(error)
    await asyncio.wait([work])
    del work, caller
    gc.collect()
    assert reports == [error] * is_reported

"""What the member's stream writes before it ends."""

from types import SimpleNamespace

from penstock.client.consumer.group.coordinator import GroupJoinStream
from penstock.v1 import group_service_pb2 as pb
from tests.client.consumer.group.talk import Member


async def test_a_member_that_leaves_during_a_write_still_says_so() -> None:
    """Else its group waits for it until its session is over."""
    core, written = Member().join(0).core, []
    core.tick(3_000)

    async def write(request: pb.JoinRequest) -> None:
        written.append(request.WhichOneof("request"))
        if request.HasField("heartbeat"):
            assert core.leave("closed", returning=False)

    async def done_writing() -> None:
        written.append("end")

    call = SimpleNamespace(write=write, done_writing=done_writing)
    await GroupJoinStream(core, None, None, None)._write(call, pb.JoinRequest(start=pb.JoinStart()))
    assert written == ["start", "heartbeat", "leave", "end"]

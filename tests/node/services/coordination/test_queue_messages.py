"""Jobs that are encoded by hand are read by protobuf as they were, and their receipts name them."""

from hypothesis import given
from hypothesis import strategies as st

from penstock.node.coordinators.queue.messages import DONE, NUMBER, Job, WorkerResponse
from penstock.node.services.coordination.queue_messages import check_take, settlements_of, take_response
from penstock.v1 import queue_service_pb2 as pb

NAMES = {b"a" * 16: "first", b"b" * 16: "second"}
CONTENT = st.none() | st.binary(max_size=20) | st.just(bytes(20_000))
JOBS = st.builds(
    Job,
    st.sampled_from(list(NAMES)),
    st.integers(0, 2),
    st.integers(0, 300) | st.integers(0, 2**63 - 1),
    st.integers(1, 10_000),
    st.integers(0, 2 * 10**12),
    CONTENT,
    CONTENT,
    st.lists(st.tuples(st.text(max_size=3), CONTENT), max_size=2),
    st.just(0),
    st.just(0),
    st.integers(0, 200),
).map(lambda job: job._replace(lost=job.lost % job.deliveries))


def optional(message, name):
    return getattr(message, name) if message.HasField(name) else None


@given(st.lists(JOBS, max_size=5))
def test_protobuf_reads_the_jobs(jobs):
    lease = NUMBER.pack(3, 4)
    read = pb.TakeResponse.FromString(take_response(17, WorkerResponse((), jobs, lease), NAMES, as_text=False))
    queue_ids, settlements = settlements_of([pb.Settlement(receipt=job.receipt, action=DONE) for job in read.jobs])
    assert (queue_ids, [one[:4] for one in settlements]) == ([17] * len(jobs), [(*job[:3], lease) for job in jobs])
    assert [
        (
            *(job.topic, job.partition, job.offset, job.deliveries, job.time.ToMilliseconds()),
            *(optional(job, "key"), optional(job, "value"), [(one.key, optional(one, "value")) for one in job.headers]),
            job.lost_deliveries,
        )
        for job in read.jobs
    ] == [(NAMES[job.topic_id], *job[1:8], job.lost) for job in jobs]


@given(
    st.lists(
        st.tuples(
            st.lists(st.sampled_from(pb.SettlementResult.values()), max_size=3) | st.just([1] * 20_000),
            st.sampled_from([1, 2**63]),
            *[st.sampled_from([0, 1, 30_001])] * 3,
            st.booleans(),
        ),
        max_size=4,
    )
)
def test_each_response_has_its_own_other_fields(responses):
    for results, queue_id, lease_ms, waited_ms, most, is_suspect in responses:
        response = WorkerResponse(results, lease_ms=lease_ms, waited_ms=waited_ms, is_suspect=is_suspect)
        expected = pb.TakeResponse(results=results, queue_id=queue_id, suspect=is_suspect, max_deliveries=most)
        expected.has_dead_letter_topic = expected.can_watch = True
        expected.lease.FromMilliseconds(lease_ms)
        expected.waited.FromMilliseconds(waited_ms)
        assert take_response(queue_id, response, {}, as_text=False, max_deliveries=most) == expected.SerializeToString()


def test_the_longest_wait_is_cut_short_before_a_proxy_gives_up() -> None:
    waits_ms = [check_take(pb.TakeRequest(topics=["t"], wait={"seconds": wait_s}))[1] for wait_s in (30, 60)]
    assert waits_ms == [30_000, 45_000]

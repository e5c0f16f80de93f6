"""Queues, by hand: what must pass, and what must fail. Times are given; leases last 10 s."""

import pytest

from penstock.chaos.checker import KINDS, HistoryError, jobs, leases
from tests.chaos.checker.build import kinds
from tests.chaos.checker.queue_book import QueueBook

pytestmark = pytest.mark.long


@pytest.fixture
def book(tmp_path):
    return QueueBook(tmp_path)


@pytest.fixture
def ordered(tmp_path):
    return QueueBook(tmp_path, ordered=True)


def test_each_job_is_done_or_a_dead_letter(book):
    book.jobs(3)
    book.settle(book.take("a", 0, at=10), "done", 11)
    book.settle(book.take("b", 1, at=10), "give_up", 11)
    for number in (1, 2, 3):
        book.settle(book.take("c", 2, at=10 * number, number=number), "again", 10 * number + 1)
    verdict = book.judge(letters=[(1, 1), (2, 3)])
    assert (verdict.valid, verdict.allowed) == (True, {"redelivered": 2})
    assert verdict.counts["settle"] == {"ok": 5, "fail": 0, "info": 0}


def test_all_checks_of_queues_are_run():
    found = [one for module in (jobs, leases) for one in vars(module).values() if isinstance(one, type)]
    assert {one.kind for one in found if hasattr(one, "find")} == set(KINDS[KINDS.index("job-lost") :])


# ---- what became of the jobs


def test_a_job_is_never_given(book):
    book.jobs(2)
    book.settle(book.take("a", 0, at=10), "done", 11)
    verdict = book.judge()
    assert verdict.found == {"job-lost": 1}
    assert verdict.anomalies[0].message == (
        "value 101 at offset 1 was neither done nor is it a dead letter of queue q; deliveries: 0"
    )


@pytest.mark.parametrize(
    ("action", "result", "found"),
    [
        ("done", None, set()),
        ("done", "unknown", set()),
        ("done", "lost", {"job-lost"}),
        ("done", "gone", set()),
        ("again", "ok", {"job-lost"}),
        ("give_up", "ok", {"job-lost"}),
    ],
)
def test_only_a_done_that_may_have_counted_ends_a_job_without_a_letter(book, action, result, found):
    book.jobs(1)
    book.settle(book.take("a", 0, at=10), action, 11, result)
    assert kinds(book.judge()) == found


@pytest.mark.parametrize(("done", "found"), [(1, set()), (0, {"queue-miscounted"})])
def test_only_the_totals_show_whether_a_done_without_an_answer_has_counted_late(book, done, found):
    book.jobs(1)
    book.settle(book.take("a", 0, at=10), "done", 11, None)
    book.take("b", 0, at=30, number=2)
    assert kinds(book.judge(done=done)) == found


def test_a_late_done_counts_while_another_worker_holds_the_job(book):
    book.jobs(1)
    first, second = book.take("a", 0, at=10), book.take("b", 0, at=21, number=2)
    book.settle(first, "done", 23)
    book.settle(second, "done", 24, "gone")
    assert book.judge().valid


def test_a_repeated_done_is_gone(book):
    book.jobs(1)
    taken = book.take("a", 0, at=10)
    book.settle(taken, "done", 11, None)
    book.settle(taken, "done", 12, "gone")
    assert book.judge().valid


def test_a_record_of_unknown_outcome_is_a_job_if_it_is_in_the_log(book):
    book.jobs(1)
    book.settle(book.take("a", 0, at=10), "done", 11)
    book.info(101)
    book.info(999, process="c1/send1.1")
    book.count += 1
    assert book.judge().found == {"job-lost": 1}


@pytest.mark.parametrize("result", [None, "gone"])
def test_the_totals_show_what_a_done_without_ok_hides(book, result):
    book.jobs(1)
    book.settle(book.take("a", 0, at=10), "done", 11, result)
    assert kinds(book.judge(done=0)) == {"queue-miscounted"}


def test_a_letter_is_there_twice(book):
    book.jobs(1)
    book.settle(book.take("a", 0, at=10), "give_up", 11)
    assert kinds(book.judge(letters=[(0, 1), (0, 1)])) == {"duplicate-dead-letter"}


@pytest.mark.parametrize(("attempts", "found"), [(2, {"dead-letter-too-soon"}), (3, set())])
def test_a_letter_that_nobody_asked_for_needs_all_deliveries(book, attempts, found):
    book.jobs(1)
    book.take("a", 0, at=10)
    assert kinds(book.judge(letters=[(0, attempts)])) == found


@pytest.mark.parametrize(("kafka", "found"), [(False, {"job-settled-twice"}), (True, set())])
def test_a_job_that_was_done_is_a_letter_too(book, kafka, found):
    book.jobs(1)
    book.settle(book.take("a", 0, at=10, kafka=kafka), "done", 11)
    assert kinds(book.judge(letters=[(0, 3)])) == found


def test_the_done_of_a_former_lease_counts_too(book):
    book.jobs(1)
    first, second = book.take("a", 0, at=10), book.take("b", 0, at=21, number=2)
    book.settle(second, "done", 22)
    book.settle(first, "done", 23)
    assert kinds(book.judge()) == {"job-settled-twice"}


@pytest.mark.parametrize(("offset", "value"), [(0, 7), (5, 105)])
def test_a_job_is_not_what_the_log_has(book, offset, value):
    book.jobs(1)
    book.settle(book.take("a", offset, at=10, value=value), "again", 11)
    book.settle(book.take("b", 0, at=12, number=2), "done", 13)
    assert kinds(book.judge()) == {"wrong-job"}


def test_a_queue_stands_still(book):
    book.jobs(1)
    verdict = book.judge(drained=False, waiting=1)
    assert verdict.found == {"queue-stalled": 1}
    assert verdict.anomalies[0].message == "queue q made no progress for 60 s: 1 waiting"


def test_without_the_end_of_the_queue_nothing_is_known(book):
    book.jobs(1)
    book.final([(0, 100)])
    verdict = book.check()
    assert (verdict.valid, verdict.reasons) == (None, ("queue q was not drained, or its dead letters were not read",))


# ---- leases


def second_worker(book, at):
    book.settle(book.take("b", 0, at=at, number=2), "done", at + 0.1)
    return kinds(book.judge())


@pytest.mark.parametrize(("at", "found"), [(18.9, {"job-held-twice"}), (19.1, set())])
def test_a_worker_that_dies_holds_its_job_until_the_lease_ends(book, at, found):
    book.jobs(1)
    book.take("a", 0, at=10, began=6, waited_s=3)
    assert second_worker(book, at) == found


@pytest.mark.parametrize("result", ["ok", None])
def test_a_worker_lets_go_when_it_sends_a_settlement(book, result):
    book.jobs(1)
    book.settle(book.take("a", 0, at=10), "again", 11, result, answered=15)
    assert second_worker(book, 12) == set()


@pytest.mark.parametrize(("result", "found"), [("ok", {"job-held-twice"}), ("lost", set()), (None, set())])
def test_an_extension_counts_if_it_is_answered_ok(book, result, found):
    book.jobs(1)
    book.settle(book.take("a", 0, at=10), "extend", 15, result)
    assert second_worker(book, 24) == found


def test_an_answer_that_arrives_after_its_lease_is_not_held(book):
    book.jobs(1)
    taken = book.take("b", 0, at=21, number=2)
    book.settle(book.take("a", 0, at=22, began=10), "done", 23, "lost")
    book.settle(taken, "done", 25)
    assert book.judge().valid


@pytest.mark.parametrize(("until", "found"), [(19.9, set()), (22, {"job-held-twice"})])
def test_the_library_lets_a_handler_run_beyond_its_lease(book, until, found):
    book.jobs(1)
    taken = book.take("a", 0, at=10)
    book.recorder.read("a", "job_handled", 10, job=taken.name, until=until)
    assert second_worker(book, 21) == found


def test_the_library_puts_a_job_back_while_its_handler_runs(book):
    book.jobs(1)
    taken = book.take("a", 0, at=10)
    book.settle(taken, "again", 11)
    book.recorder.read("a", "job_handled", 10, job=taken.name, until=13)
    assert second_worker(book, 12) == {"job-held-twice"}


@pytest.mark.parametrize(("at", "found"), [(14, {"job-held-twice"}), (16, set())])
def test_of_kafkas_clients_the_earliest_lease_counts(book, at, found):
    book.jobs(1)
    book.settle(book.take("a", 0, at=10, began=5, kafka=True), "again", 30)
    assert second_worker(book, at) == found


def test_no_lease_begins_before_its_record_is_sent(book):
    book.jobs(50)
    book.take("a", 49, at=11, began=0, kafka=True)
    book.take("b", 49, at=15, number=2)
    assert book.judge().found["job-held-twice"] == 1


@pytest.mark.parametrize(
    ("action", "result", "number", "began"), [("done", "ok", 1, 12), ("done", "ok", 2, 9), ("again", "gone", 2, 12)]
)
def test_a_settled_job_comes_again(book, action, result, number, began):
    book.jobs(1)
    book.settle(book.take("a", 0, at=10), action, 11, result)
    book.settle(book.take("b", 0, at=13, began=began, number=number), "untouched", 14)
    assert "settled-job-returns" in kinds(book.judge())


def test_a_job_that_was_given_up_comes_again(book):
    book.jobs(1)
    book.settle(book.take("a", 0, at=10), "give_up", 11)
    book.take("b", 0, at=13, number=2)
    assert kinds(book.judge(letters=[(0, 3)])) == {"settled-job-returns"}


@pytest.mark.parametrize(("at", "found"), [(19, {"job-too-early"}), (20, set())])
def test_a_delayed_record(book, at, found):
    book.jobs(1, due=20)
    book.settle(book.take("a", 0, at=at), "done", 21)
    assert kinds(book.judge()) == found


@pytest.mark.parametrize(
    ("at", "result", "found"), [(40, "ok", {"job-too-early"}), (41, "ok", set()), (40, None, set())]
)
def test_a_job_that_is_put_back_with_a_delay(book, at, result, found):
    book.jobs(1)
    book.settle(book.take("a", 0, at=10), "again", 11, result, delay_s=30)
    assert second_worker(book, at) == found


@pytest.mark.parametrize(("failures", "found"), [(2, set()), (3, {"too-many-deliveries"})])
def test_a_delivery_after_the_last_attempt(book, failures, found):
    book.jobs(1)
    for number in range(1, failures + 1):
        book.settle(book.take("a", 0, at=2 * number, number=number), "again", 2 * number + 1)
    book.settle(book.take("a", 0, at=10, number=4), "done", 11)
    assert kinds(book.judge()) == found


@pytest.mark.parametrize(
    ("action", "result", "found"),
    [("again", "ok", {"delivery-not-counted"}), ("untouched", "ok", set()), ("untouched", "lost", set())],
)
def test_two_deliveries_with_one_number(book, action, result, found):
    book.jobs(1)
    book.settle(book.take("a", 0, at=10), action, 11, result)
    book.settle(book.take("b", 0, at=12), "done", 13)
    assert kinds(book.judge()) == found


# ---- keys


@pytest.mark.parametrize(
    ("is_ordered", "second_key", "found"), [(True, "k", {"key-held-twice"}), (True, "l", set()), (False, "k", set())]
)
def test_two_jobs_at_a_time(tmp_path, is_ordered, second_key, found):
    book = QueueBook(tmp_path, ordered=is_ordered)
    book.jobs(1, key="k")
    book.jobs(1, key=second_key)
    first, second = book.take("a", 0, at=10), book.take("b", 1, at=11)
    book.settle(first, "done", 12)
    book.settle(second, "done", 13)
    assert kinds(book.judge()) == found


@pytest.mark.parametrize(("order", "found"), [((0, 1), set()), ((1, 0), {"key-out-of-order"})])
def test_putting_back_must_not_free_the_key(ordered, order, found):
    ordered.jobs(2, key="k")
    ordered.settle(ordered.take("a", 0, at=10), "again", 11)
    for at, offset in zip((12, 14), order, strict=True):
        ordered.settle(ordered.take("b", offset, at=at, number=2 - offset), "done", at + 1)
    assert kinds(ordered.judge()) == found


def test_the_late_answer_of_an_earlier_job_is_in_order(ordered):
    ordered.jobs(2, key="k")
    ordered.settle(ordered.take("b", 0, at=21, number=2), "done", 22)
    ordered.settle(ordered.take("b", 1, at=23), "done", 24)
    ordered.take("a", 0, at=25, began=10)
    assert ordered.judge().valid


@pytest.mark.parametrize(("worker", "found"), [("a", set()), ("c", {"key-held-twice"})])
def test_the_first_accept_of_a_member_frees_the_key(ordered, worker, found):
    ordered.jobs(2, key="k")
    ordered.settle(ordered.take("a", 0, at=10, kafka=True), "done", 11, None)
    again = ordered.take(worker, 0, at=21, number=2, kafka=True)
    ordered.settle(ordered.take("b", 1, at=22), "done", 23)
    ordered.settle(again, "done", 24, "unknown")
    assert kinds(ordered.judge()) == found


# ---- what is no history


@pytest.mark.parametrize(
    ("take", "action", "result", "message"),
    [
        (9, "done", "ok", "take 9 of this process had no job t-0 at 0"),
        (1, "finish", "ok", "'finish' is none of the actions"),
        (1, "done", "fine", "are no results of 1 settlements"),
    ],
)
def test_a_malformed_settlement(book, take, action, result, message):
    book.jobs(1)
    taken = book.take("a", 0, at=10)
    book.settle(taken._replace(name=[take, *taken.name[1:]]), action, 11, result)
    with pytest.raises(HistoryError, match=message):
        book.check()

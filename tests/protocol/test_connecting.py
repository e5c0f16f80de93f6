"""An outage is told once, also if it comes and goes."""

from penstock.protocol.connecting import REPEAT_S, Outage


def test_each_cause_is_told_once_and_so_is_the_end():
    outage = Outage()
    assert [outage.is_news(cause, at_s) for at_s, cause in enumerate("aab")] == [True, False, True]
    assert not outage.is_news("a", 10 * REPEAT_S)
    assert (outage.end(1_000.0), outage.end(1_001.0)) == (1_000.0, None)


def test_what_comes_and_goes_is_not_told_again_at_once_and_the_last_line_does_not_stay_wrong():
    outage = Outage()
    told = [(outage.is_news("a", at_s), outage.end(at_s + 1)) for at_s in (0.0, 2.0, 4.0)]
    assert told == [(True, 1.0), (False, None), (False, None)]
    assert [outage.is_news("a", at_s) for at_s in (6.0, REPEAT_S, 2 * REPEAT_S)] == [False, True, False]
    assert outage.end(206.0) == 200.0


def test_what_keeps_coming_is_told_ever_more_rarely_until_it_has_stayed_away():
    outage, told = Outage(), []
    for at_s in [*range(0, 3_000, 10), 6_000, 6_010, 6_060]:
        told += [at_s] * outage.is_news("a", at_s)
        outage.end(at_s + 1)
    assert told == [0, 60, 180, 420, 900, 1_860, 2_820, 6_000, 6_060]

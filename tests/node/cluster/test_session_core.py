"""When a node registers, heartbeats and may serve, in virtual time."""

from penstock.node.cluster.session.core import (
    RETRY_MS,
    TIME_WAIT_MS,
    BrokerLifecycleCore,
    RegistrationAccepted,
    RegistrationInMetadata,
    SendBrokerHeartbeat,
    SendRegistration,
)

SESSION_MS, HEARTBEAT_MS = 1_500, 300


def new() -> BrokerLifecycleCore:
    return BrokerLifecycleCore(SESSION_MS, HEARTBEAT_MS)


def registered(now_ms: int = 0, node_epoch: int = 7) -> BrokerLifecycleCore:
    """Return a core that registered at `now_ms` and whose view has the registration."""
    core = new()
    assert core.tick(now_ms) == [SendRegistration(0)]
    assert core.on_registered(node_epoch, now_ms) == [RegistrationAccepted(node_epoch)]
    core.on_view(RegistrationInMetadata(node_epoch, fenced=False), now_ms)
    return core


def test_it_registers_first_and_then_heartbeats() -> None:
    core = registered(1_000)
    assert core.tick(1_000 + HEARTBEAT_MS - 1) == []
    assert core.tick(1_000 + HEARTBEAT_MS) == [SendBrokerHeartbeat(7, draining=False)]


def serving_from(told_ms):
    """Return when a node begins to serve whose controller knows the time only later."""
    core = new()
    core.tick(0)
    core.on_registered(7, 0, clocks_pending=True)
    core.on_view(RegistrationInMetadata(7, fenced=False), 0)
    for now_ms in range(2 * TIME_WAIT_MS):
        if core.tick(now_ms):
            if now_ms >= told_ms:
                core.on_time()
            core.on_heartbeat(now_ms, 0, known=True)
        if core.is_serving(now_ms):
            return now_ms
    return None


def test_rule_30_a_node_that_starts_waits_for_the_time_but_not_for_ever():
    assert serving_from(told_ms=2 * RETRY_MS) == 2 * RETRY_MS
    assert serving_from(told_ms=10 * TIME_WAIT_MS) == TIME_WAIT_MS


def test_it_registers_again_when_the_metadata_lacks_what_it_said() -> None:
    core = registered()
    core.correct(10)
    assert core.tick(10) == [SendRegistration(7)]
    core.on_registered(9, 11)
    core.correct(11)  # the view is that of the former registration
    assert core.tick(11) == []


def test_one_request_at_a_time() -> None:
    core = new()
    assert core.tick(0) == [SendRegistration(0)]
    assert core.tick(10_000) == []
    assert core.next_wake_ms(10_000) is None


def test_a_failed_attempt_is_repeated_soon_but_not_at_once() -> None:
    core = new()
    core.tick(0)
    core.on_failure(10)
    assert core.next_wake_ms(10) == 10 + RETRY_MS
    assert core.tick(10 + RETRY_MS - 1) == []
    assert core.tick(10 + RETRY_MS) == [SendRegistration(0)]


def test_rule_26_nothing_is_served_before_the_view_has_the_registration() -> None:
    core = new()
    core.tick(0)
    core.on_registered(7, 0)
    assert not core.is_serving(0)
    core.on_view(RegistrationInMetadata(3, fenced=False), 0)  # the view from before the restart
    assert not core.is_serving(0)
    core.on_view(RegistrationInMetadata(7, fenced=False), 0)
    assert core.is_serving(0)


def test_it_fences_itself_after_a_session_without_the_controller() -> None:
    core = registered()
    assert core.is_serving(SESSION_MS - 1)
    assert not core.is_serving(SESSION_MS)


def test_it_says_why_it_serves_nobody_unless_it_starts_or_stops() -> None:
    assert new().trouble(SESSION_MS) == ""
    core = registered()
    assert core.trouble(SESSION_MS - 1) == ""
    assert core.trouble(SESSION_MS) == "no controller has answered for 1.5 s"
    core.on_view(RegistrationInMetadata(7, fenced=True), 10)
    assert "replaced" in core.trouble(10)
    core.drain(10)
    assert core.trouble(10) == ""


def test_after_the_session_it_waits_for_an_event_not_for_a_time_that_has_passed() -> None:
    core = registered()
    core.tick(HEARTBEAT_MS)  # this heartbeat is not answered
    assert core.next_wake_ms(SESSION_MS - 1) == SESSION_MS
    assert core.next_wake_ms(SESSION_MS) is None


def test_contact_counts_from_the_sending_of_what_was_answered() -> None:
    core = registered()
    core.tick(HEARTBEAT_MS)
    # a slow answer only proves that the controller was alive when the heartbeat was sent
    core.on_heartbeat(1_400, 0, known=True)
    assert core.is_serving(HEARTBEAT_MS + SESSION_MS - 1)
    assert not core.is_serving(HEARTBEAT_MS + SESSION_MS)


def test_a_failed_heartbeat_prolongs_nothing_and_the_next_answer_revives() -> None:
    core = registered()
    now_ms = HEARTBEAT_MS
    while now_ms < SESSION_MS + 500:
        core.tick(now_ms)
        core.on_failure(now_ms + 10)
        now_ms += 10 + RETRY_MS
    assert not core.is_serving(now_ms)
    assert core.tick(now_ms) == [SendBrokerHeartbeat(7, draining=False)]
    core.on_heartbeat(now_ms + 1, 0, known=True)
    assert core.is_serving(now_ms + 1)


def test_it_wakes_when_its_session_ends() -> None:
    core = registered()
    core.tick(HEARTBEAT_MS)  # never answered
    assert core.next_wake_ms(HEARTBEAT_MS) == SESSION_MS


def test_it_registers_again_when_the_controller_does_not_know_it() -> None:
    core = registered()
    core.tick(HEARTBEAT_MS)
    core.on_heartbeat(HEARTBEAT_MS + 1, 0, known=False)
    assert not core.is_serving(HEARTBEAT_MS + 1)
    assert core.tick(HEARTBEAT_MS + 1) == [SendRegistration(7)]
    core.on_registered(9, HEARTBEAT_MS + 2)
    assert not core.is_serving(HEARTBEAT_MS + 2)
    core.on_view(RegistrationInMetadata(9, fenced=False), HEARTBEAT_MS + 3)
    assert core.is_serving(HEARTBEAT_MS + 3)


def test_it_registers_again_as_soon_as_its_view_shows_it_fenced() -> None:
    core = registered()
    core.on_view(RegistrationInMetadata(7, fenced=True), 100)
    assert not core.is_serving(100)
    assert core.tick(100) == [SendRegistration(7)]


def test_an_older_registration_fenced_in_the_view_means_nothing() -> None:
    core = registered()
    core.on_view(RegistrationInMetadata(5, fenced=True), 100)
    assert core.tick(100) == []


def test_a_drain_is_told_at_once_even_behind_a_request_under_way() -> None:
    core = registered()
    core.drain(10)
    assert core.tick(10) == [SendBrokerHeartbeat(7, draining=True)]
    core.on_heartbeat(20, 3, known=True)
    assert core.leaderships == 3
    core = registered()
    core.tick(HEARTBEAT_MS)
    core.drain(HEARTBEAT_MS + 1)
    core.on_heartbeat(HEARTBEAT_MS + 2, 0, known=True)
    assert core.tick(HEARTBEAT_MS + 2) == [SendBrokerHeartbeat(7, draining=True)]


def test_the_answer_to_a_heartbeat_from_before_the_drain_does_not_say_that_all_have_moved() -> None:
    core = registered()
    core.tick(HEARTBEAT_MS)
    core.drain(HEARTBEAT_MS + 1)
    core.on_heartbeat(HEARTBEAT_MS + 2, 0, known=True)
    assert core.leaderships is None


def test_who_drains_and_is_fenced_has_nothing_left_to_move_and_stays_away() -> None:
    core = registered()
    core.drain(10)
    core.tick(10)
    core.on_heartbeat(20, 0, known=False)
    assert core.leaderships == 0
    core.on_view(RegistrationInMetadata(7, fenced=True), 30)
    assert core.tick(10_000) == [SendBrokerHeartbeat(7, draining=True)]


def test_who_left_says_and_serves_nothing_more() -> None:
    core = registered()
    core.leave()
    assert not core.is_serving(1)
    assert core.tick(10_000) == []
    assert core.next_wake_ms(10_000) is None


def test_rule_27_a_registration_names_the_latest_one_that_the_node_knows_of() -> None:
    core = new()
    core.on_view(RegistrationInMetadata(3, fenced=False), 0)  # of the process before this one
    assert core.tick(0) == [SendRegistration(3)]
    core.on_registered(7, 1)
    core.on_view(RegistrationInMetadata(3, fenced=False), 2)  # the view is behind
    core.correct(2)
    core.on_view(RegistrationInMetadata(7, fenced=True), 3)
    assert core.tick(3) == [SendRegistration(7)]


def test_rule_27_who_named_a_former_registration_names_the_present_one_at_once() -> None:
    core = new()
    core.on_view(RegistrationInMetadata(9, fenced=False), 0)
    assert core.tick(0) == [SendRegistration(9)]
    core.on_overtaken(0, 5)  # the cluster has forgotten the node
    assert not core.is_registered
    assert core.next_wake_ms(5) == 5
    assert core.tick(5) == [SendRegistration(0)]


def test_rule_71_a_node_whose_metadata_stays_behind_lets_its_session_end() -> None:
    core, asked_ms = registered(), 0
    core.on_applied(7)
    for now_ms in range(100, 4 * SESSION_MS, 100):
        if core.tick(now_ms):
            asked_ms = now_ms
            core.on_version(7 + now_ms, now_ms)
            core.on_heartbeat(now_ms, 0, known=True)
        assert core.is_serving(now_ms) == (now_ms < HEARTBEAT_MS + SESSION_MS)
    assert asked_ms == SESSION_MS
    assert core.next_wake_ms(4 * SESSION_MS) is None
    assert "stays at version 7" in core.trouble(4 * SESSION_MS)
    core.on_applied(10_000)
    assert core.tick(4 * SESSION_MS) == [SendBrokerHeartbeat(7, draining=False)]


def test_rule_117_metadata_may_stay_behind_for_longer_on_a_slow_journal() -> None:
    core, due_ms = registered(), 100 + 3 * SESSION_MS
    core.patience_ms = 2 * SESSION_MS
    core.on_version(8, 100)
    for now_ms in range(100, 4 * SESSION_MS, 100):
        if core.tick(now_ms):
            core.on_heartbeat(now_ms, 0, known=True)
        assert core.is_serving(now_ms) == (now_ms < due_ms)
        assert now_ms >= due_ms or now_ms < (core.next_wake_ms(now_ms) or 0) <= due_ms


def test_rule_72_a_node_that_is_fenced_again_and_again_stays_away_ever_longer_unless_it_is_needed() -> None:
    core, now_ms, pauses = registered(), 0, []
    for node_epoch, well_ms in enumerate((0, 0, 0, 0, 0, 0, 0, 10 * SESSION_MS), 7):
        fenced_ms = now_ms = now_ms + well_ms
        core.on_view(RegistrationInMetadata(node_epoch, fenced=True), now_ms)
        if node_epoch == 12:
            core.end_rest()
        while not core.tick(now_ms):
            now_ms = core.next_wake_ms(now_ms)
        core.on_registered(node_epoch + 1, now_ms)
        pauses.append((now_ms - fenced_ms) // SESSION_MS)
    assert pauses == [0, 0, 1, 2, 4, 0, 4, 0]


def test_rule_71_a_node_that_is_always_a_little_behind_serves_on() -> None:
    core = registered()
    for now_ms in range(100, 10 * SESSION_MS, 100):
        core.on_applied(now_ms - SESSION_MS + HEARTBEAT_MS)
        if core.tick(now_ms):
            core.on_version(now_ms, now_ms)
            core.on_heartbeat(now_ms, 0, known=True)
        assert core.is_serving(now_ms)


def test_rule_71_a_node_with_a_new_disk_stays_registered_until_it_gets_the_metadata() -> None:
    core = new()
    core.tick(0)
    core.on_version(7, 0)
    core.on_registered(7, 0)
    assert core.tick(10 * SESSION_MS) == [SendBrokerHeartbeat(7, draining=False)]
    assert core.lag(10 * SESSION_MS)

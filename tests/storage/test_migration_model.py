"""The store against its model (test_model.py), while it gets format 3 to 5 and is migrated now and then."""

import pytest
from hypothesis import HealthCheck, Phase, settings
from hypothesis import strategies as st
from hypothesis.stateful import initialize, rule, run_state_machine_as_test

from penstock.storage import Store
from penstock.storage.checkpoints import LegacyMigrationScheduler
from penstock.storage.legacy import LEGACY_FILE
from tests.storage.old_format import turn_old
from tests.storage.support import use_small_limits
from tests.storage.test_model import KEYS, OPTIONS, StoreMachine, new_batches


class MigratingMachine(StoreMachine):
    """Batches leave the legacy file only at some steps, so that all other rules meet them there."""

    may_move = False

    @initialize(parts=st.lists(new_batches, min_size=3, max_size=9))
    def create_all(self, parts: list[list[tuple[list[int], int, int]]]) -> None:
        super().create_all()
        for index, batches in enumerate(parts):
            self.append_batches(index % len(KEYS), batches, new_epoch=False, bump=False)
        self.execute()
        self.migrate()

    @rule()
    def migrate(self) -> None:
        found = [batch for model in self.logs.values() for batch in model.history]
        has_transactions = any(batch.header.transactional for batch in found) or self.rows_of("aborted")
        MigratingMachine.may_move = False
        self.store = Store.open(turn_old(self.store, 5 if has_transactions else 3), OPTIONS)
        self.to_compare = set(KEYS)
        self.begin_group()
        self.dirty = True

    @rule(steps=st.integers(1, 3))
    def move(self, steps: int) -> None:
        MigratingMachine.may_move = True
        for _ in range(steps):
            self.sweep()
        MigratingMachine.may_move = False
        self.to_compare = set(KEYS)

    def check_rows_left(self) -> None:
        for MigratingMachine.may_move in (False, True):
            super().check_rows_left()
            self.compare(KEYS)
        assert not (self.path / LEGACY_FILE).exists()


@pytest.mark.hypothesis
@pytest.mark.long
def test_a_migrated_store_is_what_the_model_says(monkeypatch: pytest.MonkeyPatch) -> None:
    use_small_limits(monkeypatch)
    monkeypatch.setattr(LegacyMigrationScheduler, "_fits", lambda *_: MigratingMachine.may_move)
    run_state_machine_as_test(
        MigratingMachine,
        settings=settings(
            max_examples=10,
            stateful_step_count=30,
            deadline=None,
            suppress_health_check=list(HealthCheck),
            report_multiple_bugs=False,
            print_blob=True,
            phases=(Phase.explicit, Phase.reuse, Phase.generate),
        ),
    )

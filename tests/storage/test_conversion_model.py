"""The store against its model (test_model.py), while it gets format 3 to 5 and is converted now and then."""

import pytest
from hypothesis import HealthCheck, Phase, settings
from hypothesis import strategies as st
from hypothesis.stateful import initialize, rule, run_state_machine_as_test

from penstock.storage import Store, conversion
from tests.storage.old_format import turn_old
from tests.storage.support import settle, use_small_limits
from tests.storage.test_model import KEYS, OPTIONS, StoreMachine, new_batches


class ConvertingMachine(StoreMachine):
    @initialize(parts=st.lists(new_batches, min_size=3, max_size=9))
    def create_all(self, parts: list[list[tuple[list[int], int, int]]]) -> None:
        super().create_all()
        for index, batches in enumerate(parts):
            self.append_batches(index % len(KEYS), batches, new_epoch=False, bump=False)
        self.execute()
        self.convert()

    @rule()
    def convert(self) -> None:
        found = [batch for model in self.logs.values() for batch in model.history]
        has_transactions = any(batch.header.transactional for batch in found) or self.rows_of("aborted")
        self.store = Store.open(turn_old(self.store, 5 if has_transactions else 3), OPTIONS)
        settle(self.store)  # sweeps count the producers
        self.to_compare = set(KEYS)
        self.begin_group()
        self.dirty = True


@pytest.mark.hypothesis
@pytest.mark.long
def test_a_converted_store_is_what_the_model_says(monkeypatch: pytest.MonkeyPatch) -> None:
    use_small_limits(monkeypatch)
    monkeypatch.setattr(conversion, "PORTION_BYTES", 6_000)
    run_state_machine_as_test(
        ConvertingMachine,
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

"""Deliberate bugs in repairs, which worlds with damage must show. tests/node/partitions/repair has more."""

from penstock.client.consumer.fetcher import ConsumerFetcher
from penstock.node.cluster.vitals import conditions
from penstock.node.partitions import Partition
from penstock.node.partitions.repair.copier import RangeCopier
from penstock.node.partitions.repair.repairer import Repairer
from penstock.node.partitions.replication.leader import LeaderCore
from tests.mutation import Edit, Mutant, failures
from tests.simulation.damage import run


def _mutant(rule, name, what, edit, *, first_seed=0):
    return Mutant(name, str(rule), what, (edit,), worlds=failures(run), budget=100, first_seed=first_seed)


ANOTHER_RECORD = _mutant(
    77,
    "another record for a lost one",
    "a leader answers a read of a lost offset with a later record",
    Edit(
        Partition,
        "_read_stored",
        "    except LogDroppedError:",
        """\
    except PenstockError as error:
        if error.reason is not Reason.RECORDS_LOST or request.offset < int(error.metadata["start_offset"]):
            raise
        later = await self.read(request._replace(offset=int(error.metadata["end_offset"])))
        other = next(each for each in later if each.base_offset == each.last_offset)
        return [other._replace(base_offset=request.offset, last_offset=request.offset)]
    except LogDroppedError:""",
    ),
    first_seed=3,
)
MUTANTS = [
    _mutant(
        73,
        "first offset is not repaired",
        "a report of damage at offset 0 is taken for the range that is being read",
        Edit(Repairer, "on_damage", " < damaged.reading[1]", ""),
    ),
    _mutant(
        76,
        "copied anew unchecked",
        "a follower that cannot cut its log drops it before its leader has shown that it is whole",
        Edit(RangeCopier, "is_whole", "while start < end", "while False"),
    ),
    _mutant(
        76,
        "stays eligible",
        "a member of the ELR that must be copied anew is never let go",
        Edit(LeaderCore, "_begin", "self._release(follower, progress)", "[]"),
        first_seed=1,
    ),
    _mutant(
        76,
        "leads with a lost tail",
        "a leader whose followers wait for damaged records that were never committed does not resign",
        Edit(Repairer, "_get_past", "partition.give_up(partition.leader_epoch)", "pass"),
        first_seed=2,
    ),
    _mutant(
        77,
        "gives up by itself",
        "a range of which no replica has a copy is filled with empty batches",
        Edit(
            RangeCopier,
            "_add_remote",
            "raise NoCopyError(wanted, resumes_at, reasons, ahead)",
            "return self._take(draft, list(empty_batches(epochs, start, resumes_at)), draft.log.stage)",
        ),
        first_seed=3,
    ),
    _mutant(
        77,
        "loss overtakes records",
        "a consumer is told of a loss before it has got the records in front of it",
        Edit(ConsumerFetcher, "_recover", "cursor.has_data", "False"),
        first_seed=3,
    ),
    ANOTHER_RECORD,
    _mutant(
        77,
        "healthy with damage",
        "damage that cannot be repaired is only a warning",
        Edit(conditions, "of_damage", "is_problem=True", "is_problem=False"),
        first_seed=3,
    ),
]

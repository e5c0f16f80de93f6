"""The program of the process: `python -m penstock.node.console.records.worker.main`."""

import traceback

from penstock.internal.v1 import console_records_pb2 as pb
from penstock.node.console.records.worker.scan import scan
from penstock.node.console.records.worker.schemas import TaskSchemas
from penstock.node.console.records.worker_limits import TASK_CPU_S
from penstock.node.process.task_loop import serve
from penstock.protocol.errors import PenstockError, to_status
from penstock.protocol.reasons import Reason


def answer(task: pb.RecordTask) -> pb.RecordAnswer:
    """Answer one task, also with its error."""
    schemas = TaskSchemas(task.schemas)
    try:
        if task.HasField("encode"):
            return pb.RecordAnswer(encoded=schemas.encode(task.encode))
        if task.HasField("spell"):
            return schemas.spell(task.spell)
        return scan(task.scan, schemas)
    except PenstockError as error:
        return pb.RecordAnswer(error=to_status(error))
    except Exception as error:  # noqa: BLE001  the boundary: every error is answered and logged
        traceback.print_exc()
        failure = PenstockError(Reason.INTERNAL, f"{type(error).__name__} while records were read; see the node's log")
        return pb.RecordAnswer(error=to_status(failure))


if __name__ == "__main__":
    serve(lambda task: answer(pb.RecordTask.FromString(task)).SerializeToString(), TASK_CPU_S)

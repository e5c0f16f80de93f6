"""A data directory whose formatting is interrupted."""

import pytest

from penstock.node.founding.decision import Stage
from penstock.node.founding.disk import FORMATTED, format_aside, put_in_place, stage_of


def format_folder(folder):
    for part in ("store", "raft"):
        (folder / part).mkdir(parents=True)


def interrupted(folder):
    (folder / "store").mkdir(parents=True)
    raise KeyboardInterrupt


def names(folder):
    return sorted(path.name for path in folder.iterdir())


def test_half_a_format_is_an_empty_disk(tmp_path):
    (tmp_path / "lost+found").mkdir()
    with pytest.raises(KeyboardInterrupt):
        format_aside(tmp_path, interrupted)
    assert stage_of(tmp_path) is Stage.EMPTY
    format_aside(tmp_path, format_folder)
    assert stage_of(tmp_path) is Stage.FORMATTED
    put_in_place(tmp_path)
    assert (stage_of(tmp_path), names(tmp_path)) == (Stage.STARTED, ["lost+found", "raft", "store"])


@pytest.mark.parametrize("part", ["store", "raft"])
def test_half_a_move_is_finished(tmp_path, part):
    format_aside(tmp_path, format_folder)
    (tmp_path / FORMATTED / part).rename(tmp_path / part)
    assert stage_of(tmp_path) is Stage.STARTED
    put_in_place(tmp_path)
    assert names(tmp_path) == ["raft", "store"]


def test_what_an_older_image_has_written_meanwhile_stays(tmp_path):
    format_aside(tmp_path, format_folder)
    format_folder(tmp_path)
    (tmp_path / "store" / "records").touch()
    put_in_place(tmp_path)
    assert (names(tmp_path), names(tmp_path / "store")) == (["raft", "store"], ["records"])

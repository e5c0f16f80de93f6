"""Programs as people write them do all their work in the run after a bad day. releasing.md explains the stories."""

import shutil
from collections.abc import Iterable
from pathlib import Path

import pytest

from tests.released.bad_days.run import REDIS, Outcome, header, play
from tests.released.bad_days.scene import PROGRAMS
from tests.released.bad_days.stories import STORIES
from tests.released.releases import RELEASES

pytestmark = pytest.mark.long

SHARED = {"celeryconfig.py", "shop.py"}
FILES = {file.name for file in PROGRAMS.iterdir() if file.suffix in {".py", ".sh"}} - SHARED
TIMEOUT_S = 900


def named(comment: str) -> list[str]:
    return sorted({release for file in FILES for release in header(file, comment)})


def check(outcomes: Iterable[Outcome]) -> None:
    if failures := [f"=== {each.story.name} failed {each.failure}\n{each.log}" for each in outcomes if each.failure]:
        pytest.fail("\n".join(failures), pytrace=False)


def test_each_program_has_a_story_and_its_header_names_releases() -> None:
    assert {story.program for story in STORIES} == FILES
    assert len({story.name for story in STORIES}) == len(STORIES)
    assert {*named("releases"), *named("fails on")} <= {*RELEASES, REDIS}


@pytest.mark.timeout(TIMEOUT_S)
def test_each_program_does_its_work_after_a_bad_day(tmp_path: Path) -> None:
    check(play(STORIES, tmp_path))


@pytest.mark.nightly
@pytest.mark.timeout(TIMEOUT_S)
@pytest.mark.parametrize("release", named("releases"))
def test_the_programs_pass_on_their_releases(tmp_path: Path, release: str) -> None:
    if release == REDIS and not shutil.which("redis-server"):
        pytest.skip("redis-server is not installed")
    check(play([each for each in STORIES if release in header(each.program, "releases")], tmp_path, release))


@pytest.mark.nightly
@pytest.mark.timeout(TIMEOUT_S)
@pytest.mark.parametrize("release", named("fails on"))
def test_the_stories_find_the_faults_of_releases(tmp_path: Path, release: str) -> None:
    stories = [each for each in STORIES if release in header(each.program, "fails on")]
    failed = {each.story.program for each in play(stories, tmp_path, release) if each.failure}
    assert failed == {each.program for each in stories}


@pytest.mark.nightly
@pytest.mark.timeout(TIMEOUT_S)
def test_the_transactions_find_the_fault_of_reading_uncommitted_records(tmp_path: Path) -> None:
    stories = [each for each in STORIES if each.program.startswith("nightly_")]
    check(play(stories, tmp_path / "without", "3a1e8e4", has_bad_day=False))
    outcomes = play(stories, tmp_path / "with", "3a1e8e4", has_bad_day=False, forces_transactions=True)
    assert all(each.failure for each in outcomes)

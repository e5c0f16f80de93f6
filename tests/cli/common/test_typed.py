"""Which commands count as typed, with real shells on a real terminal."""

import os
import pty
import shutil
import subprocess
import sys

import pytest

from penstock.cli.common import typed

pytestmark = pytest.mark.long

PROBE = f"""#!{sys.executable} -S
import sys
sys.path[:] = {sys.path!r}
import runpy
with open("answers", "a") as answers:
    print(sys.argv[1], runpy.run_path({typed.__file__!r})["is_typed"](), file=answers)
"""
"""It does not import the package of the command line, which takes long."""
TYPED = ["./probe {}", "./probe {} >/dev/null", "./probe {} | cat", "true && ./probe {}"]
TYPED += ["timeout --foreground 60 ./probe {}"]  # a launcher, like `uv run`
IN_SCRIPTS = [
    "echo ./probe {} >script; bash script",
    "echo ./probe {} >script; sh script",
    "echo 'set -m; ./probe {}; true' >script; bash script",
    "bash -c 'for n in 1; do ./probe {} | cat; done'",
    "bash -ic './probe {}; true'",
    f'{sys.executable} -Sc \'import subprocess; subprocess.run(["./probe", "{{}}"], process_group=0)\'',
    "x=$(./probe {})",
    "./probe {} & wait",
    "./probe {} 2>/dev/null",
    "echo | ./probe {}",
]

needs_bash = pytest.mark.skipif(not shutil.which("bash"), reason="bash is not installed")


def answers_of(folder, command, keys=""):
    """Run a command as the leader of a session with a terminal, as `ssh -t` does."""
    (folder / "probe").write_text(PROBE)
    (folder / "probe").chmod(0o755)
    keyboard, terminal = pty.openpty()
    try:
        os.write(keyboard, keys.encode())
        wrapper = ["bash", "-c", 'exec "$@" <>"$0" 2>&0 >/dev/null', os.ttyname(terminal)]
        environment = os.environ | {"HOME": str(folder), "PS1": ""}
        subprocess.run(
            [*wrapper, *command], cwd=folder, env=environment, start_new_session=True, timeout=120, check=True
        )
    finally:
        os.close(keyboard)
        os.close(terminal)
    return dict(line.split() for line in (folder / "answers").read_text().splitlines())


@needs_bash
def test_only_the_foreground_job_of_an_interactive_shell_is_typed(tmp_path):
    lines = [*TYPED, *IN_SCRIPTS]
    keys = "".join(f"{line.format(number)}\n" for number, line in enumerate(lines)) + "exit 0\n"
    answers = answers_of(tmp_path, ["bash", "--norc", "--noediting", "-i"], keys)
    assert {line: answers[str(number)] for number, line in enumerate(lines)} == {
        line: str(line in TYPED) for line in lines
    }


@needs_bash
@pytest.mark.parametrize(("command", "answer"), [(["./probe", "0"], "True"), (["sh", "-c", "./probe 0; :"], "False")])
def test_a_command_with_a_terminal_of_its_own_is_typed_and_a_script_with_one_is_not(tmp_path, command, answer):
    assert answers_of(tmp_path, command) == {"0": answer}


@pytest.mark.parametrize("line", ["-bash", "zsh -il", "bash --norc", "bash --init-file /code/rc.sh", "sh -o vi"])
def test_a_shell_with_only_options_is_interactive(line):
    assert typed.is_interactive(line.split())


@pytest.mark.parametrize(
    "line", ["", "bash -m deploy.sh", "sh -lc -x", "sudo penstock topic", "docker-init -- penstock"]
)
def test_other_parents_are_not(line):
    assert not typed.is_interactive(line.split())

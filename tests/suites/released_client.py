"""The client of 0.22, which programs keep where they cannot have Python 3.15. docs/install.md says how."""

from tests.suites import running

COMMIT = "2e1f7bf8dc0af9a889c31f37c217e803a30c3adb"
ROOT = running.LOCK.parent
REQUIREMENT = f"penstock[celery] @ git+{ROOT.as_uri()}@{COMMIT}"

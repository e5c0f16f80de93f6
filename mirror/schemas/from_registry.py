"""Copies the schemas of a mirror's source from a registry with Confluent's REST API.

That API has no list of changes. So each `copy` probes for new ids, which is what records depend on (rule 67). All other
changes are found by reading the whole registry now and then, while records go on flowing: deletions, compatibility
levels, new versions with known ids, and ids that were imported below the highest one.

The probe is one small request: a known schema with `fetchMaxId=true`. A registry that does not report its highest id is
asked for the id after the highest known one, which misses a jump in the ids until the next full read. The answers are
as new as the registry's node that gives them. Rule numbers refer to docs/internals/replication-rules.md.
"""

import asyncio
import contextlib
import time
from collections.abc import Callable

from penstock.mirror.admin import MirrorAdmin
from penstock.mirror.errors import MirrorError, SourceUnavailableError
from penstock.mirror.schemas.contents import RegistryContents, key_of
from penstock.mirror.schemas.registry_answers import MAX_NUMBER
from penstock.mirror.schemas.registry_http import RegistryHttpClient
from penstock.mirror.schemas.registry_reader import RegistryReader
from penstock.mirror.schemas.registry_settings import RegistrySettings
from penstock.mirror.schemas.writer import SchemaPlan, SchemaWriter

READ_ALL_S = 30.0
"""The pause between two full reads. For a large registry, it is READ_ALL_PAUSE times the duration of the last one."""
READ_ALL_PAUSE = 20
SINGLE_IDS = 50
"""Up to this many new ids are read one by one. For more, the whole registry is read."""
AWAITED_IDS = 8
AWAITED_S = 30.0
"""Confluent's registry counts an id before it has stored the schema. So the highest ids that have no schema are asked
for again, for this long."""


class RegistrySchemaCopier:
    """The `SchemaCopier` of Confluent's registry and of those with its API. Call `close` at the end.

    The registry's user must be allowed to read all subjects; the target's needs ALTER on the cluster.
    """

    def __init__(
        self,
        settings: RegistrySettings,
        target: MirrorAdmin,
        *,
        tell: Callable[[str], None] | None = None,
        monotonic_s: Callable[[], float] = time.monotonic,
    ) -> None:
        """`tell` gets sentences about what cannot be copied as it is. Without it, they are logged."""
        self._http = RegistryHttpClient(settings)
        self._reader = RegistryReader(self._http)
        self.writer = SchemaWriter(target, tell)
        self._now_s = monotonic_s
        self._contents: RegistryContents | None = None
        self._is_written = True
        self._known_id = 0
        """The id of a small schema, for the probe. 0 if the registry has none, or does not report its highest id."""
        self._awaited: dict[int, float] = {}
        """Ids without a schema, and until when they are asked for."""
        self._read_all_at_s = 0.0
        self._reading: asyncio.Task[RegistryContents] | None = None

    async def plan(self) -> SchemaPlan:
        """Return what `copy` would do. Changes nothing. Raises what `copy` raises, but not for conflicts."""
        return await self.writer.plan(await self._read())

    async def copy(self) -> None:
        """See SchemaCopier."""
        try:
            contents = await self._read()
            if not self._is_written:
                await self.writer.write(contents)
                self._is_written = True
        except SourceUnavailableError:
            raise
        except MirrorError:  # the operator may fix it by a deletion at the source, so everything is read again
            self._contents = None
            raise

    async def close(self) -> None:
        """Cancel a full read that is under way, and close the connections."""
        await self._stop_reading()
        await self._http.close()

    async def _read(self) -> RegistryContents:
        contents = self._contents
        if contents is None:
            return await self._read_all(RegistryContents())
        self._read_in_background(contents)
        if not await self._read_new_ids(contents):
            await self._read_all(contents)
        if contents.is_outdated:
            return await self._read_all(RegistryContents(last_id=contents.last_id))
        return contents

    # ---- the probe

    async def _read_new_ids(self, contents: RegistryContents) -> bool:
        """Add the schemas with new ids. Return False if that needs a full read."""
        if not self._known_id:
            if contents.last_id < MAX_NUMBER and await self._reader.has_id(contents.last_id + 1):
                self._reserve(contents.last_id + 1, contents)  # so the probe advances even if no subject has the id
                return False
            return bool(contents.versions) or not await self._reader.subjects()
        max_id = await self._reader.max_id(self._known_id)
        if max_id is None or max_id > contents.last_id + SINGLE_IDS:
            return False
        new = range(contents.last_id + 1, max_id + 1)
        self._awaited |= dict.fromkeys(new, self._now_s() + AWAITED_S)
        self._reserve(max_id, contents)
        return await self._read_awaited(contents)

    async def _read_awaited(self, contents: RegistryContents) -> bool:
        """Add the schemas of the awaited ids. Return False if they refer to unknown versions."""
        if not self._awaited:
            return True
        fetched = RegistryContents()
        missing = [one for one in sorted(self._awaited) if not await self._reader.add_id(one, fetched)]
        referenced = {key_of(one) for version in fetched.versions.values() for one in version.schema.references}
        if not referenced <= contents.versions.keys() | fetched.versions.keys():
            return False
        for key in sorted(
            referenced - fetched.versions.keys()
        ):  # the version number may have been reused for a known id
            reread = RegistryContents()
            await self._reader.add_version(key, reread)
            if key not in reread.versions or reread.versions[key].id != contents.versions[key].id:
                return False
        if fetched.versions:
            self._merge(fetched, contents)
        self._awaited = {
            one: self._awaited[one] for one in missing[-AWAITED_IDS:] if self._awaited[one] > self._now_s()
        }
        return True

    def _reserve(self, max_id: int, contents: RegistryContents) -> None:
        """Raise the highest known id. The next write then reserves the ids up to it in the target."""
        if max_id > contents.last_id:
            contents.last_id, self._is_written = max_id, False

    # ---- full reads

    async def _read_all(self, contents: RegistryContents) -> RegistryContents:
        """Read everything. If it fails, the next call begins again."""
        await self._stop_reading()
        self._contents = None
        fetched = await self._timed_reading()
        smallest = min(fetched.versions.values(), key=lambda one: (not one.schema.text, one.ByteSize()), default=None)
        max_id = await self._reader.max_id(smallest.id) if smallest is not None else None
        self._known_id = smallest.id if smallest is not None and max_id is not None else 0
        self._merge(fetched, contents)
        self._awaited = {}
        if max_id is not None:
            await self._await_ids(max_id, contents)
        elif contents.versions:
            contents.notes[
                "the registry does not tell its highest id: if its ids skip a number, records may arrive here before "
                f"their schema, usually by {READ_ALL_S:g} s at most"
            ] = None
        self._contents = contents
        return contents

    async def _await_ids(self, max_id: int, contents: RegistryContents) -> None:
        """Look for the highest ids that a full read has not shown: they may have been stored while it ran."""
        listed = {version.id for version in contents.versions.values()}
        unseen = [one for one in range(max(1, max_id - SINGLE_IDS + 1), max_id + 1) if one not in listed]
        self._awaited = dict.fromkeys(unseen, self._now_s() + AWAITED_S)
        is_far_ahead = max_id > contents.last_id + SINGLE_IDS
        self._reserve(max_id, contents)
        if is_far_ahead or not await self._read_awaited(contents):
            self._merge(await self._timed_reading(), contents)
            listed = {version.id for version in contents.versions.values()}
            self._awaited = {one: until for one, until in self._awaited.items() if one not in listed}

    def _read_in_background(self, contents: RegistryContents) -> None:
        """Start a full read when it is due, and merge the result of one that has ended."""
        if self._reading is None:
            if self._now_s() >= self._read_all_at_s:
                self._reading = asyncio.get_running_loop().create_task(self._timed_reading())
                self._reading.add_done_callback(lambda task: task.cancelled() or task.exception())
        elif self._reading.done():
            reading, self._reading = self._reading, None
            with contextlib.suppress(SourceUnavailableError):  # the probe reports a lasting outage
                self._merge(reading.result(), contents, reserves=not self._known_id)

    async def _timed_reading(self) -> RegistryContents:
        began_s = self._now_s()
        try:
            return await self._reader.read_all()
        finally:
            self._read_all_at_s = self._now_s() + max(READ_ALL_S, READ_ALL_PAUSE * (self._now_s() - began_s))

    async def _stop_reading(self) -> None:
        reading, self._reading = self._reading, None
        if reading is not None:
            reading.cancel()
            await asyncio.wait([reading])

    def _merge(self, fetched: RegistryContents, contents: RegistryContents, *, reserves: bool = True) -> None:
        """Merge a full read. Without `reserves`, the highest id stays, so that the probe still checks those above."""
        last_id = contents.last_id
        for version in fetched.versions.values():
            contents.put(version)
        contents.compatibility |= fetched.compatibility
        contents.notes |= fetched.notes
        contents.last_id = contents.last_id if reserves else last_id
        self._is_written = False

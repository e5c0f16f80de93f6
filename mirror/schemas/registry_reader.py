"""Reads a schema registry for a mirror, by Confluent's REST API. The implementations of that API differ.

| registry | `GET /schemas` | says what is deleted | `fetchMaxId` |
| --- | --- | --- | --- |
| Confluent | pages of 1,000, or as configured; a `limit` above its own gives the default | newer versions | yes |
| Penstock | pages of 1,000 | only where it is true | yes |
| Karapace | everything, whatever `offset` and `limit` are | no | yes |

A registry without `GET /schemas` is read subject by subject.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from itertools import islice
from typing import Any
from urllib.parse import quote, unquote

from penstock.mirror.errors import MirrorError, SourceUnavailableError
from penstock.mirror.schemas.contents import RegistryContents, VersionKey, key_of, unless_default
from penstock.mirror.schemas.registry_answers import (
    LATEST,
    ListedVersion,
    level_of,
    number_of,
    of_type,
    subject_of,
    text_of,
    version_of,
)
from penstock.mirror.schemas.registry_http import RegistryDeniedError, RegistryHttpClient
from penstock.protocol.limits import MAX_SCHEMA_SUBJECTS, MAX_SUBJECT_VERSIONS
from penstock.v1 import schema_service_pb2 as pb

PAGE_VERSIONS = 500
LISTINGS = 5
"""Attempts to list the versions while deletions move them between pages."""
PARALLEL_REQUESTS = 4
NAMED_CONTEXTS = 10
_OTHER_CONTEXT = ":."
_STRICTER_DEFAULT = (
    "the source's default level BACKWARD is not copied: here a new schema must read all earlier versions. To keep it, "
    "run `penstock schema set-compatibility backward --default` after the promotion"
)
_IGNORED_SETTINGS = ("alias", "normalize", "compatibilityGroup", "defaultRuleSet", "overrideRuleSet")


class RegistryReader:
    """A reader of one context of a registry: the default one, unless the URL ends with `/contexts/NAME`.

    Every method raises SourceUnavailableError and MirrorError.
    """

    def __init__(self, http: RegistryHttpClient) -> None:
        self._http = http
        _, found, name = http.address.path.rpartition("/contexts/")
        self._context = "." + (unquote(name).strip(":").removeprefix(".") if found else "")

    # ---- single schemas

    async def has_id(self, schema_id: int) -> bool:
        """Return whether a schema has this id."""
        return await self._http.get(f"/schemas/ids/{schema_id}") is not None

    async def max_id(self, known_id: int) -> int | None:
        """Return the highest id given out, or None if the registry does not report it or lacks `known_id`."""
        answer = await self._http.get(f"/schemas/ids/{known_id}?fetchMaxId=true")
        highest = None if answer is None else of_type(answer, dict, "a schema").get("maxId")
        return None if highest is None else number_of(highest, "a highest id")

    async def add_id(self, schema_id: int, into: RegistryContents) -> bool:
        """Add the versions with this schema id, but not those they refer to. Return whether there are any."""
        usages = await self._http.get(f"/schemas/ids/{schema_id}/versions?deleted=true")
        is_found = False
        for usage in of_type(usages or [], list, "a list of versions")[:MAX_SCHEMA_SUBJECTS]:
            subject = subject_of(of_type(usage, dict, "a version").get("subject"), self._context)
            if not subject.startswith(_OTHER_CONTEXT):
                listed = await self._version(VersionKey(subject, number_of(usage.get("version"), "a version")))
                if listed is not None:
                    self._put(listed, into)
                    await self._read_level(subject, into)
                    is_found = True
        return is_found

    async def add_version(self, key: VersionKey, into: RegistryContents) -> None:
        """Add a version, if the registry has it."""
        if (listed := await self._version(key)) is not None:
            self._put(listed, into)

    async def subjects(self) -> list[str]:
        """Return all subjects, the deleted ones included."""
        answer = await self._http.get("/subjects?deleted=true")
        if answer is None:
            raise MirrorError(f"there is no schema registry at {self._http.address}: check the URL and its path")
        names = [subject_of(name, self._context) for name in of_type(answer, list, "a list of subjects")]
        own = [name for name in names if not name.startswith(_OTHER_CONTEXT)]
        if len(own) > MAX_SCHEMA_SUBJECTS:
            raise MirrorError(f"the source has more than {MAX_SCHEMA_SUBJECTS} subjects: delete some for good")
        return own

    # ---- everything

    async def read_all(self) -> RegistryContents:
        """Return every version that was there when the call began and still is, and the settings."""
        contents = RegistryContents()
        if not await self._list_into(contents):
            await _for_each(await self.subjects(), lambda subject: self._read_subject(subject, contents))
        _resolve_latest(contents)
        await self._read_level("", contents)
        await _for_each({key.subject for key in contents.versions}, lambda name: self._read_level(name, contents))
        await self._note_contexts(contents)
        return contents

    async def _list_into(self, contents: RegistryContents) -> bool:
        """Add all versions, and mark the deleted ones. Return False if the registry has no `GET /schemas`."""
        tells_deletions = await self._list("deleted=true", contents)
        if tells_deletions is False:
            live = RegistryContents()
            if await self._list("deleted=false", live) is None:
                return False
            for key, version in contents.versions.items():
                version.deleted = key not in live.versions
        return tells_deletions is not None

    async def _list(self, query: str, into: RegistryContents) -> bool | None:
        """Add what `GET /schemas` lists. Return whether entries say if they are deleted, or None without such a list.

        Each page begins with the last version of the one before. If it does not begin with a known one, a deletion has
        moved the others forward, and one may have been skipped. A short page does not prove the end.
        """
        for _ in range(LISTINGS):
            seen: set[VersionKey] = set()
            offset, marks_deletions = 0, True
            while True:
                answer = await self._http.get(f"/schemas?{query}&offset={offset}&limit={PAGE_VERSIONS}")
                if answer is None:
                    return None
                page = await asyncio.to_thread(self._page, answer)
                keys = [key_of(listed.message) for listed in page]
                if offset and not (keys and keys[0] in seen):
                    break
                is_last = seen.issuperset(keys) or len(page) > PAGE_VERSIONS
                seen.update(keys)
                for listed in page:
                    self._put(listed, into)
                    marks_deletions = marks_deletions and listed.tells_deletion
                if is_last:
                    return marks_deletions
                if len(seen) > 2 * len(into.versions) + MAX_SCHEMA_SUBJECTS:
                    raise MirrorError("the schema registry lists too many versions of other contexts")
                offset += len(page) - 1
        raise SourceUnavailableError("the source's schemas change faster than they can be listed")

    def _page(self, answer: Any) -> list[ListedVersion]:
        return [version_of(item, self._context) for item in of_type(answer, list, "a list of schemas")]

    async def _read_subject(self, subject: str, into: RegistryContents) -> None:
        numbers = await self._http.get(f"/subjects/{quote(subject, safe='')}/versions?deleted=true")
        if len(of_type(numbers or [], list, "a list of versions")) > MAX_SUBJECT_VERSIONS:
            raise MirrorError(
                f"subject {subject!r} has more than {MAX_SUBJECT_VERSIONS} versions: delete some for good"
            )
        for number in numbers or ():
            await self.add_version(VersionKey(subject, number_of(number, "a version")), into)

    async def _version(self, key: VersionKey) -> ListedVersion | None:
        path = f"/subjects/{quote(key.subject, safe='')}/versions/{key.version}"
        live = await self._http.get(path)
        answer = live if live is not None else await self._http.get(f"{path}?deleted=true")
        if answer is None:
            return None
        listed = version_of(answer, self._context)
        listed.message.deleted = live is None
        return listed

    @staticmethod
    def _put(listed: ListedVersion, into: RegistryContents) -> None:
        subject = listed.message.subject
        if subject.startswith(_OTHER_CONTEXT):
            return
        into.put(listed.message)
        if listed.has_contract:
            into.notes[
                f"subject {subject!r} has a data contract (metadata or rules, such as the encryption of fields), which "
                "is not copied: serializers here do not apply it"
            ] = None

    async def _read_level(self, subject: str, into: RegistryContents) -> None:
        name = f"subject {subject!r}" if subject else "the source's registry"
        try:
            answer = await self._http.get(f"/config/{quote(subject, safe='')}" if subject else "/config")
        except RegistryDeniedError:
            into.notes["levels of compatibility that the mirror's user may not read are not copied"] = None
            return
        config = of_type(answer or {}, dict, "a configuration")
        level = level_of(config)
        if level or subject:
            into.compatibility[subject] = level if subject else unless_default(level)
        if level and not into.compatibility[subject]:
            into.notes[_STRICTER_DEFAULT] = None
        if ignored := [key for key in _IGNORED_SETTINGS if config.get(key)]:
            into.notes[f"{name} has settings that are not copied: {', '.join(ignored)}"] = None

    async def _note_contexts(self, into: RegistryContents) -> None:
        try:
            answer = await self._http.get("/contexts")
        except RegistryDeniedError:
            return
        names = [text_of(name, "a context") for name in of_type(answer or [], list, "a list of contexts")]
        if foreign := [repr(name[:100]) for name in names if name != self._context][:NAMED_CONTEXTS]:
            into.notes[
                f"the registry has other contexts, which are not copied: {', '.join(foreign)}. Their ids mean other "
                "schemas here, so do not mirror topics that use them"
            ] = None


def _resolve_latest(contents: RegistryContents) -> None:
    """Replace LATEST in references by the real version number, which is needed to sort versions by dependency."""
    latest = {key.subject: key.version for key in sorted(contents.versions) if not contents.versions[key].deleted}
    references: Iterable[pb.SchemaReference] = (
        reference for version in contents.versions.values() for reference in version.schema.references
    )
    for reference in references:
        if reference.version == LATEST:
            reference.version = latest.get(reference.subject, LATEST)


async def _for_each[Item, Result](items: Iterable[Item], call: Callable[[Item], Awaitable[Result]]) -> None:
    """Make the calls in concurrent rounds. Raises the first error after the other calls of its round have ended."""
    remaining = iter(items)
    while batch := list(islice(remaining, PARALLEL_REQUESTS)):
        for outcome in await asyncio.gather(*map(call, batch), return_exceptions=True):
            if isinstance(outcome, BaseException):
                raise outcome

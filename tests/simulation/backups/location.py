"""The location of the tiers, and each host's connection to it.

A request takes effect some time after it was sent, even if its caller has died or given up by then.
"""

import asyncio
from collections import Counter
from functools import partial

from penstock.backup.errors import BackupError, DamagedObjectError
from penstock.backup.plans.backup_plan import StoredObjectInfo
from tests.simulation.cluster.clocks import EPOCH_S

ADDRESS = "/simulated/tier"
HANGS, FAILS, IS_SLOW, TEARS, GARBLES = "hangs", "fails", "is slow", "tears", "garbles"
LISTS_SHORT = "lists short"
"""The faults. A torn write is confirmed, and has kept half. A garbled read has a wrong bit, or ends early.

A short listing claims to be complete, and has only some of the names, or none. No host gets two in a row of a folder.
"""
USUAL_S, SLOW_S = 0.004, 0.6
"""A request and its answer each take up to so long."""
TORN_SHARE, GARBLED_SHARE, SHORT_SHARE = 0.25, 0.3, 0.5
PAGE = 5
"""A scan gets so many names with each request."""


class Location:
    """The objects, and the faults that hosts meet."""

    def __init__(self, world):
        self._world = world
        self._rng = world.scheduler.rng("location")
        self.objects = {}
        self.torn = {}
        """The names of the objects of which only half is there."""
        self.watchers = []
        """Each is called with an object's name after its write or its deletion."""
        self.before_request = lambda host: None
        self.harmed = set()
        """The names that `hide` or `spoil` has ever met."""
        self.lost_copies, self.ever_torn = set(), set()
        """Those that `lose_copy` has met, and those that a write has torn."""
        self._hidden, self._spoiled, self._garbled = set(), {}, set()
        self._modified_ms = {}
        self._short = set()
        """Each host and folder whose last listing was short."""
        self._faults = Counter()
        self._hanging = []

    # ---- faults

    def begin(self, fault, hosts):
        self._faults.update((fault, host) for host in hosts)

    def end(self, fault, hosts):
        self._faults -= Counter((fault, host) for host in hosts)
        self._go_on()

    def hide(self, name):
        """Let an object be missing until `heal`."""
        self._hidden.add(name)
        self.harmed.add(name)

    def spoil(self, name, position):
        """Let a byte of an object be wrong until `heal`."""
        self._spoiled[name] = position
        self.harmed.add(name)

    def lose_copy(self, name):
        """Delete one of the two copies of an index or a catalog."""
        self.lost_copies.add(name)
        self.delete("nobody", name)

    def flawed(self):
        """Return the names of the objects that are hidden, spoiled or lost now."""
        return {*self._hidden, *self._spoiled, *(self.lost_copies - self.objects.keys())}

    def heal(self):
        self._spoiled.clear()
        self._faults.clear()
        self._hidden.clear()
        self._go_on()

    def _go_on(self):
        hanging, self._hanging = self._hanging, []
        for request in hanging:
            self._travel(request[0], self._arrive, *request)

    def _meets(self, fault, host, share=1.0):
        meets = bool(self._faults[fault, host]) and self._rng.random() < share
        if meets:
            self._world.checks.count(f"location {fault}")
        return meets

    def loses_answer(self, host):
        """Return whether a request that has had its effect is sent again, as a store's client does."""
        return self._meets(FAILS, host, 0.5) or self._meets(IS_SLOW, host, 0.25)

    # ---- the way of a request

    async def request(self, host, effect):
        """Return what `effect()` returns at the location, or raise what it raises."""
        answer = asyncio.get_running_loop().create_future()
        self.before_request(host)
        self._travel(host, self._arrive, host, effect, answer)
        return await answer

    def _travel(self, host, function, *arguments):
        most_s = SLOW_S if self._meets(IS_SLOW, host) else USUAL_S
        self._world.scheduler.after(most_s * self._rng.random() ** 2, function, *arguments)

    def _arrive(self, host, effect, answer):
        if self._meets(HANGS, host):
            self._hanging.append((host, effect, answer))
            return
        fails, result = self._meets(FAILS, host), None
        if not fails or self._rng.random() < 0.5:  # a request that fails may have had its effect
            try:
                result = effect()
            except DamagedObjectError as error:
                result = error
        self._travel(host, _answer, answer, BackupError("the location has failed") if fails else result)

    # ---- effects

    def _shortened(self, host, names, start):
        key = host, start.partition("/")[0]
        if key not in self._short and self._meets(LISTS_SHORT, host, SHORT_SHARE):
            self._short.add(key)
            share = self._rng.choice((0.0, 0.5, 0.9))
            return [name for name in names if self._rng.random() < share]
        self._short.discard(key)
        return names

    def list(self, host, prefix):
        names = sorted(name for name in self.objects.keys() - self._hidden if name.startswith(prefix))
        names = self._shortened(host, names, prefix)
        return {name: StoredObjectInfo(len(self.objects[name]), self._modified_ms[name]) for name in names}

    def page(self, host, start, end):
        names = sorted(name for name in self.objects if start < name < end and name not in self._hidden)
        names = self._shortened(host, names, start)
        return [(name, StoredObjectInfo(len(self.objects[name]), self._modified_ms[name])) for name in names[:PAGE]]

    def read(self, host, name, part):
        if name not in self.objects or name in self._hidden:
            raise DamagedObjectError(name, "it is missing")
        whole = bytearray(self.objects[name])
        if name in self._spoiled:
            whole[self._spoiled[name]] ^= 0xFF
        data = whole[part]
        if data and self._meets(GARBLES, host, GARBLED_SHARE):
            at = self._rng.randrange(len(data))
            data[at] ^= 1 << self._rng.randrange(8)
            data = data[:at] if self._rng.random() < 0.2 else data
            if (name, bytes(data)) in self._garbled:  # nobody could tell that from damage (rule 114)
                return bytes(whole[part])
            self._garbled.add((name, bytes(data)))
        return bytes(data)

    def write(self, host, name, content):
        self.torn.pop(name, None)
        if self._meets(TEARS, host, TORN_SHARE) and content:
            content, self.torn[name] = content[: len(content) // 2], None
            self.ever_torn.add(name)
        self.objects[name], self._modified_ms[name] = content, int(1000 * (EPOCH_S + self._world.scheduler.now))
        self._world.trace(host, "writes", name, len(content))
        self._tell(name)

    def create(self, host, name, content):
        """A hidden object is in the way too, so that `heal` can bring it back."""
        if name in self.objects:
            return False
        self.write(host, name, content)
        return True

    def delete(self, host, name):
        self.torn.pop(name, None)
        if self.objects.pop(name, None) is not None:
            self._world.trace(host, "deletes", name)
            self._world.checks.count("objects deleted")
            self._tell(name)

    def _tell(self, name):
        for watcher in self.watchers:
            watcher(name)


def _answer(future, result):
    if not future.done() and not future.get_loop().is_closed():
        (future.set_exception if isinstance(result, BackupError) else future.set_result)(result)


class LocationClient:
    """The `ObjectStore` of one host."""

    def __init__(self, location, host):
        self._location = location
        self._host = host
        self._request = partial(location.request, host)

    async def list(self, prefix):
        return await self._request(partial(self._location.list, self._host, prefix))

    async def scan(self, start, end):
        while True:
            page = await self._request(partial(self._location.page, self._host, start, end))
            for item in page:
                yield item
            if len(page) < PAGE:
                return
            start = page[-1][0]

    async def read(self, name):
        return await self._request(partial(self._location.read, self._host, name, slice(None)))

    async def read_range(self, name, position, length, *, retries=False):
        return await self._request(partial(self._location.read, self._host, name, slice(position, position + length)))

    async def is_archived(self, name):
        return False

    async def write(self, name, content):
        await self._request(partial(self._location.write, self._host, name, content))

    async def create(self, name, content):
        create = partial(self._location.create, self._host, name, content)
        is_written = await self._request(create)
        return await self._request(create) if self._location.loses_answer(self._host) else is_written

    async def delete(self, names):
        for name in names:
            await self._request(partial(self._location.delete, self._host, name))

"""The metadata that this node has applied: the newest image, and the callers that wait for newer ones.

It hands images from the Raft thread over to the event loop. Invariants: versions never go back. Subscribers see
complete images with rising versions. They may miss some, and act on the difference between the old and the new image.
Deleted topics are the exception: each deletion is reported, even if the subscribers never saw the topic in an image
(`take_deleted`).
"""

import asyncio
import logging
import threading
from collections.abc import Callable

from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import EMPTY_IMAGE, MetadataImage

_log = logging.getLogger("penstock.raft.metadata.view")

type Subscriber = Callable[[MetadataImage, MetadataImage], None]


class MetadataTimeoutError(PenstockError, TimeoutError):
    """The timeout of a wait for metadata. If a handler lets it pass, its caller is told OUTCOME_UNKNOWN.

    That is true of every call, also of one that waited for its own change. A handler that knows more catches it.
    """


class MetadataCache:
    """This node's newest metadata image, and its subscribers. Must be created on their event loop."""

    def __init__(self, image: MetadataImage = EMPTY_IMAGE, loop: asyncio.AbstractEventLoop | None = None) -> None:
        self._loop = loop
        self._published = image
        self._image = image
        self._lock = threading.Lock()
        self._hop_due = False
        # `_hop_due` is set while a call of `_show` is scheduled on the event loop.
        self._gone: dict[bytes, str] = {}
        """Topics that were deleted since the present image."""
        self._deleted: dict[bytes, str] = {}
        self._subscribers: dict[object, Subscriber] = {}
        self._waiters: list[tuple[int, asyncio.Future[None]]] = []
        if loop is None:
            try:
                self._loop = asyncio.get_running_loop()
            except RuntimeError:
                self._loop = None

    @property
    def image(self) -> MetadataImage:
        """The newest image that subscribers have received. Loop thread only."""
        return self._image

    def publish(self, image: MetadataImage) -> None:
        """Publish a newer image.

        Any thread may call this, in order of version. Without an event loop it takes effect at once.
        """
        with self._lock:
            if image.version < self._published.version:
                raise ValueError(f"metadata version {image.version} was published after {self._published.version}")
            if image.topic_ids is not self._published.topic_ids:  # some topic is new or gone
                old_topics = self._published.topics
                self._gone |= {
                    topic_id: old_topics[topic_id].name for topic_id in old_topics.keys() - image.topics.keys()
                }
            self._published = image
            if self._hop_due:
                return
            self._hop_due = self._loop is not None
        if self._loop is None:
            self._show()
            return
        try:
            self._loop.call_soon_threadsafe(self._show)
        except RuntimeError:  # the loop is closed, because the process is ending
            _log.debug("metadata version %d arrived after the event loop had ended", image.version)

    def subscribe(self, callback: Subscriber) -> Callable[[], None]:
        """Call `callback(old, new)` on the loop for each newer image. Returns a function that ends this."""
        key = object()
        self._subscribers[key] = callback

        def unsubscribe() -> None:
            self._subscribers.pop(key, None)

        return unsubscribe

    def take_deleted(self) -> dict[bytes, str]:
        """Return the topics that were deleted up to the present image, with their names: each of them once.

        A node that was down may have logs of topics that its images never show again. Loop thread only.
        """
        deleted, self._deleted = self._deleted, {}
        return deleted

    async def wait_for(self, version: int, timeout_s: float) -> MetadataImage:
        """Wait until the image has at least this version. Raises MetadataTimeoutError."""
        if self._image.version < version:
            waiter = asyncio.get_running_loop().create_future()
            entry = (version, waiter)
            self._waiters.append(entry)
            try:
                async with asyncio.timeout(timeout_s):
                    await waiter
            except TimeoutError:
                text = f"this node did not get metadata version {version} in time; it has {self._image.version}"
                raise MetadataTimeoutError(Reason.OUTCOME_UNKNOWN, text) from None
            finally:
                if entry in self._waiters:
                    self._waiters.remove(entry)
        return self._image

    def _show(self) -> None:
        with self._lock:
            self._hop_due = False
            new = self._published
            self._deleted |= self._gone
            self._gone = {}
        old = self._image
        if new is old:
            return
        self._image = new
        for callback in list(self._subscribers.values()):
            try:
                callback(old, new)
            except Exception:  # noqa: BLE001  the other subscribers must still receive the metadata
                _log.exception("a metadata subscriber failed at version %d", new.version)
        due = [waiter for version, waiter in self._waiters if version <= new.version]
        self._waiters = [entry for entry in self._waiters if entry[0] > new.version]
        for waiter in due:
            if not waiter.done():
                waiter.set_result(None)

"""These tests write and read thousands of small files. Syncs and the hops to threads would take most of their time."""

import asyncio

import pytest

from penstock import _system


@pytest.fixture(autouse=True)
def quick_folders(monkeypatch):
    async def in_next_turn(work, /, *arguments, **options):
        await asyncio.sleep(0)
        return work(*arguments, **options)

    monkeypatch.setattr(_system, "sync_file", lambda _: None)
    monkeypatch.setattr(asyncio, "to_thread", in_next_turn)

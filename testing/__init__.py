"""A broker for the tests of applications. docs/testing.md is the manual.

Importing this is cheap, because pytest does it at each start. The server's code is imported only when a broker starts.
"""

from penstock.testing.broker import BrokerStartError, LocalBroker

__all__ = ["BrokerStartError", "LocalBroker"]

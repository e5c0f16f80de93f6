"""The installed version of grpcio, for tests of what has changed between the versions that Penstock allows."""

import grpc

VERSION = tuple(map(int, grpc.__version__.split(".")[:2]))

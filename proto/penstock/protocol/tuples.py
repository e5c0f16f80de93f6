"""Makes named tuples quickly, where each batch needs some."""

from typing import TYPE_CHECKING, TypeVar

if TYPE_CHECKING:
    T = TypeVar("T", bound=tuple[object, ...])

    def new(kind: type[T], fields: tuple[object, ...], /) -> T:
        """Return `kind(*fields)`, in a third of the time. Checks nothing: give all fields, defaults too."""

else:
    new = tuple.__new__

"""Makes named tuples quickly, where each batch needs some.

`new` skips the constructor, so nothing checks the fields while the program runs. Its signature lets mypy do that.
"""

from typing import TYPE_CHECKING, Protocol, TypeVar, TypeVarTuple

if TYPE_CHECKING:
    T_co = TypeVar("T_co", covariant=True)
    Fields = TypeVarTuple("Fields")

    class _NamedTupleClass(Protocol[T_co, *Fields]):
        """A class of named tuples with exactly these fields. A `Callable` would let defaults be left out."""

        def __call__(self, *fields: *Fields) -> T_co: ...

    def new(kind: _NamedTupleClass[T_co, *Fields], fields: tuple[*Fields], /) -> T_co:
        """Return `kind(*fields)`, in a third of the time. Give all fields, also those with defaults."""

else:
    new = tuple.__new__

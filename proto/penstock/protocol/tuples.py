"""A fast constructor for named tuples, for code that runs for each batch.

`new` skips the class's constructor, so the fields are not checked at run time. Its signature lets mypy check them.
"""

from typing import TYPE_CHECKING, Protocol, TypeVar, TypeVarTuple

if TYPE_CHECKING:
    T_co = TypeVar("T_co", covariant=True)
    Fields = TypeVarTuple("Fields")

    class _NamedTupleClass(Protocol[T_co, *Fields]):
        """A class of named tuples with exactly these fields. A `Callable` would let defaults be left out."""

        def __call__(self, *fields: *Fields) -> T_co: ...

    def new[T_co, *Fields](kind: _NamedTupleClass[T_co, *Fields], fields: tuple[*Fields], /) -> T_co:
        """Return `kind(*fields)`, in a third of the time. Give all fields, also those with defaults."""

else:
    new = tuple.__new__

"""Maps names that occur often in a history (processes, partitions, keys) to numbers, which the checker stores."""


class Names[N]:
    """Numbers names from 0, in the order in which they are added."""

    def __init__(self) -> None:
        self.names: list[N] = []
        self._numbers: dict[N, int] = {}

    def __getitem__(self, number: int) -> N:
        return self.names[number]

    def __len__(self) -> int:
        return len(self.names)

    def number(self, name: N) -> int:
        """Return the name's number, and assign one if it is new."""
        found = self._numbers.get(name)
        if found is None:
            found = self._numbers[name] = len(self.names)
            self.names.append(name)
        return found

    def find(self, name: N) -> int | None:
        """Return the name's number, or None."""
        return self._numbers.get(name)

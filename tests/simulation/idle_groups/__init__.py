"""Groups that are idle for days and months: their offsets must stay, and only the permitted groups may be evicted."""

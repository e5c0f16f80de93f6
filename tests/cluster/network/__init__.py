"""How clients and real nodes reach each other: addresses, listeners, TLS and tokens."""

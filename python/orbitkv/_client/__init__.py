"""The binding of liborbitkv. The package orbitkv exports its public names."""

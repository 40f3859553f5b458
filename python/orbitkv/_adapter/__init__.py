"""What the adapters of all engines share: options, hints, and blocking calls on a namespace."""

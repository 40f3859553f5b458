"""Which model a block belongs to: its files and settings at the start, and its weights later."""

"""`python -m orbitkv` is the `orbitkv` command."""

from .cli import main

raise SystemExit(main())

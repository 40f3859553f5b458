"""All that the backend and the linker take from SGLang beyond its public interfaces.

    holding.py     in basic mode, delays a flush or a weight update until the transfers have ended
    hooks.py       the functions of SGLang that the plug-in wraps
    inputs.py      the two hooks of basic mode, and what it reads from SGLang
    linking.py     the hooks of the linker: when loads begin, parents, and lost prefixes
    names.py       the names that they use, which are checked at the start
    registry.py    installs those hooks, and tells which have failed
    release.py     the check of SGLang's version
    resave.py      makes the radix tree save a prefix again that the managers have lost
    transfers.py   ends the pending loads and saves before a flush
    workload.py    the speed of prefills and the queue, for slow hits
    wrapping.py    registers a hook, unless its function is missing
    scheduler.py   what is read from the scheduler
    controller.py  what portable blocks need from the cache controller

Each use states its reason and the public hook that would replace it, and is checked at start.
"""

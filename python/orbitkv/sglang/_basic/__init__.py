"""The HiCache backend on a release of SGLang that full mode cannot serve. See ../README.md."""

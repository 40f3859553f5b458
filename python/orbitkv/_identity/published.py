"""The digests of the Python files in the published wheels, as engine_code.files_of() gives them.

An engine with these files has no entry for them in its identity, and keeps its stored blocks. Any
other engine shares with those that have equal files. So adding or removing a release changes the
identity of its engines, and one that is already in use is best left out.
"""

PUBLISHED = {
    "sglang 1.0.1": "a67485d5b7afc568b660e21a2101cf55",
    "sglang 1.0.2": "e5311b67e248cbbb546367370c9c513e",
    "transformers 5.19.0": "d0545118259bb2480fbe6bbbbe3286cf",
    "transformers 5.27.0": "ff33165777b7c5bc43e78113372c95f3",
    "transformers 5.27.1": "72bd8cb69c61fbcfbc8b91a2e1d3e2c9",
    "vllm 0.24.0": "ebd88ff97c7f31abbee5792eec112610",
    "vllm 0.25.0": "8279a60dc9d7d2b7ed89ed7530203730",
    "vllm 0.25.1": "f55cab4c4f264935693128df9f4434f1",
    "vllm 0.26.0": "8d6c2c0a57cd72ef8b670786c6377c8a",
    "vllm 0.27.0": "06c6bc3a6d4486919744e110768843f7",
    "vllm 0.27.1": "bfcd3ec2f501622d9dc185782d271c78",
    "vllm 0.28.0": "cad1cf7d5584ea5bedfd883d7b5135f4",
    "vllm 0.29.0": "a1bfc429de7fcc4ba49ebc446f4874ec",
    "vllm 0.30.0": "bdf10e7cd2b4fe0d1f220f8fc62b31b0",
    "vllm 0.31.0": "902e6fb91221a26875de894e2090aa67",
    "vllm 0.32.0": "2dd5551ff4b6503dc8af2ea6078072ae",
    "vllm 0.33.0": "eb0b24771ebee7c094a0b9b73c8b5152",
    "vllm 0.34.0": "9d5d941840a8d6509ed304eb31378c5f",
    "vllm 0.35.0": "227e7f3c65eedf13519bab222dd71a61",
    "vllm 0.36.0": "7e158b413021786787eab4c04fb6f043",
}

# Of transformers/activations.py, which is equal in the releases above.
PUBLISHED_ACTIVATIONS = "5b20c0a3625edc0001a98f09ce3c6b5b"

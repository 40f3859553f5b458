# Adds orbitkv, with its manager, to an image of vLLM or SGLang. From the top of the tree:
#   tools/package wheels
#   docker build -f deploy/kv/engine.Dockerfile --build-arg ENGINE_IMAGE=vllm/vllm-openai:v0.36.0 -t vllm-orbitkv .
# The entry point stays the engine's. If that image does not run as root, pass its user as ENGINE_USER.
ARG ENGINE_IMAGE
# hadolint ignore=DL3006
FROM ${ENGINE_IMAGE}
ARG ENGINE_USER=0
USER 0
COPY dist/orbitkv-*.whl /tmp/orbitkv-wheels/
# The wheel goes into the engine's Python, which may be the system's, and may have uv but no pip.
# hadolint ignore=DL3013
RUN if python3 -m pip --version; then \
        PIP_BREAK_SYSTEM_PACKAGES=1 python3 -m pip install --no-cache-dir --force-reinstall \
            --no-index --find-links /tmp/orbitkv-wheels orbitkv; \
    else \
        uv pip install --python "$(command -v python3)" --break-system-packages --no-cache --reinstall \
            --no-index --find-links /tmp/orbitkv-wheels orbitkv; \
    fi \
    && rm -r /tmp/orbitkv-wheels \
    && orbitkv-cache-manager --version
USER ${ENGINE_USER}

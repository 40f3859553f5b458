# shellcheck shell=bash
# Both wheels do their main job in a fresh system.
# shellcheck source=/dev/null
. ./common.sh

python3 -m venv venv
venv/bin/pip install --no-index dist/*.whl

venv/bin/ocache -disk data -listen-addr 127.0.0.1:9000 -listen-http 127.0.0.1:9001 &
ready 9001
venv/bin/python -c 'import ocache; ocache.Client().put("key", b"value")'
is value venv/bin/ocachecli get key
# The system has these two, for curl, so a copy that is missing would go unnoticed.
grep -q 'ocache.libs/libssl' /proc/$!/maps
grep -q 'ocache.libs/libnghttp2' /proc/$!/maps
test -s "$(echo venv/lib/*/site-packages/ocache-*.dist-info/licenses/isa-l)"
kill $!
wait $!

venv/bin/orbitkv-cache-manager --pool-size 64mb --http-addr 127.0.0.1:9091 &
ready 9091
save_and_restore_a_block venv/bin/python
venv/bin/orbitkv status
kill $!
wait $!

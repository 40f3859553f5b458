# shellcheck shell=bash
# Runs vLLM beside each of two installed managers, and prints the second one's metrics.
# The container has its own network, and ends the servers.
tree=$1
# shellcheck source=/dev/null
. "$tree/tests/packages/common.sh"

"$tree/.deps/bin/etcd" --data-dir etcd >etcd.log 2>&1 &
declare -A number=([a]=1 [b]=2)
for name in a b; do
    orbitkv-cache-manager --pool-size 256mb --etcd-endpoints http://127.0.0.1:2379 --node-id $name --catalog-nodes a,b \
        --addr "127.0.0.1:700${number[$name]}" --http-addr "127.0.0.1:909${number[$name]}" --bootstrap-socket "$PWD/$name.sock" &
done
for name in a b; do
    ready "909${number[$name]}"
    python "$tree/examples/orbitkv_vllm.py" --socket "$PWD/$name.sock" --report $name.json
    curl -fs -X POST "http://127.0.0.1:909${number[$name]}/cache/sync"
done
curl -fs http://127.0.0.1:9092/metrics

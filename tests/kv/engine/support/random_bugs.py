"""Bugs that the random test must find. Each is planted in a started run, in that process only."""

from unittest import mock

from vllm.distributed.kv_transfer import get_kv_transfer_group

from orbitkv import Namespace
from orbitkv.vllm._internals.media_hashes import MediaHashes


def replace(owner, name, value):
    """Unlike an assignment, this fails if the attribute has moved."""
    mock.patch.object(owner, name, value).start()


def blocks_are_freed_at_once(run):
    """vLLM 0.35 can then withdraw a chunk from a step, and keep its uncomputed blocks as cached.

    The connector would evict them, so it does not learn of preemptions.
    """
    scheduler = run.engine.scheduler
    replace(scheduler, "defer_block_free", False)
    plan = scheduler.connector.build_connector_meta

    def plan_without_preemptions(step):
        with mock.patch.object(step, "preempted_req_ids", set()):
            return plan(step)

    replace(scheduler.connector, "build_connector_meta", plan_without_preemptions)


def failed_loads_count_as_done(run):
    connector = get_kv_transfer_group()
    take_errors = connector.get_block_ids_with_load_errors
    take_results = connector.get_transfer_results

    def no_errors():
        take_errors()
        return set()

    def no_failures(finished):
        results = take_results(finished)
        results.failed_recving.clear()
        return results

    replace(connector, "get_block_ids_with_load_errors", no_errors)
    replace(connector, "get_transfer_results", no_failures)


def keys_lack_the_adapters_contents(run):
    connector = run.engine.scheduler.connector
    add = connector.on_new_request

    def add_without_adapter(request):
        adapter, request.lora_request = request.lora_request, None
        add(request)
        request.lora_request = adapter

    replace(connector, "on_new_request", add_without_adapter)


def all_pictures_have_one_name(run):
    replace(MediaHashes, "contents", lambda self, items: "picture")


def two_blocks_of_a_save_change_places(run):
    """Attention does not depend on the order of whole blocks, so this shows only in a part."""
    save = Namespace.start_save

    def save_swapped(self, keys, layout, block_ids, **options):
        return save(self, keys, layout, [*block_ids[:-2], *reversed(block_ids[-2:])], **options)

    replace(Namespace, "start_save", save_swapped)

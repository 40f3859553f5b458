"""What vLLM 0.36 uses of torch 2.14 on the path of a dense model, and torch 2.11 lacks."""

import operator

import torch
import torch.fx.passes.split_module as splitting

split_module = splitting.split_module


def split_into_tuples(*args, tuple_return=False, **kwargs):
    """With tuple_return, a piece of the graph that has one result returns it in a tuple too."""
    whole = split_module(*args, **kwargs)
    for call in whole.graph.find_nodes(op="call_module") if tuple_return else ():
        piece = whole.get_submodule(call.target)
        end = piece.graph.output_node()
        if isinstance(end.args[0], torch.fx.Node):
            end.args = (end.args,)
            piece.recompile()
            with whole.graph.inserting_after(call):
                first = whole.graph.call_function(operator.getitem, (call, 0))
            call.replace_all_uses_with(first, lambda user, first=first: user is not first)
    whole.recompile()
    return whole


def install(_):
    splitting.split_module = split_into_tuples
    if not hasattr(torch.accelerator, "empty_host_cache"):
        torch.accelerator.empty_host_cache = torch._C._host_emptyCache

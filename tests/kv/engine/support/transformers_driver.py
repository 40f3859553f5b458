"""A transformers model that shares with other engines, and that a test controls."""

import inspect

import last_logits
import torch
import transformers
from driver import serve

import orbitkv
from orbitkv.transformers import PrefixCache

# Each takes and gives K and V: (1, head, token, element).
MISREADINGS = {
    "heads": lambda keys, values: (keys.roll(1, 1), values.roll(1, 1)),
    "K and V": lambda keys, values: (values, keys),
    "rotary pairs": lambda keys, values: (keys.unflatten(-1, (2, -1)).mT.flatten(-2), values),
}


class Driver:
    def __init__(self, options):
        self.cache, self.misreading = orbitkv.connect(options["socket"], timeout=30), None

    def load(self, folder, dtype, **settings):
        self.model = transformers.AutoModelForCausalLM.from_pretrained(
            folder, dtype=dtype, **settings
        )

    def misread(self, name):
        self.misreading = MISREADINGS.get(name)

    @torch.no_grad()
    def run(self, prompt, salt):
        prefixes = PrefixCache(self.cache, self.model, salt=salt or "", share="engines")
        past = prefixes.restore(prompt)
        cached = past.get_seq_length()
        for layer in past.layers if cached and self.misreading else ():
            layer.keys, layer.values = self.misreading(layer.keys, layer.values)
        arguments = inspect.signature(self.model.forward).parameters
        name = "cache" if "cache" in arguments else "past_key_values"
        output = self.model(torch.tensor([prompt[cached:]]), logits_to_keep=1, **{name: past})
        last_logits.write(output.logits[0, -1])
        prefixes.save(prompt, past)
        return cached

    def refusal(self):
        try:
            PrefixCache(self.cache, self.model, share="engines")
        except orbitkv.Error as error:
            return str(error)
        return ""

    def change_a_weight(self, file=None):
        """It also writes the weights to a file, if one is given."""
        from safetensors.torch import save_file

        self.model.model.layers[0].self_attn.v_proj.weight.data[0, 0] += 1
        if file:
            save_file(self.model.state_dict(), file)

    def cast(self, dtype):
        self.model.to(getattr(torch, dtype))


if __name__ == "__main__":
    serve(Driver)

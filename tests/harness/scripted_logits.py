"""A plugin that lets vLLM sample only the tokens that may follow in a turn of the imitation."""

import torch
from imitation import next_in_turn
from vllm.v1.sample.logits_processor import AdapterLogitsProcessor


def mask(prompt: list[int], output: list[int], logits: torch.Tensor) -> torch.Tensor:
    allowed = next_in_turn([*prompt, *output])
    masked = torch.full_like(logits, -torch.inf)
    masked[allowed] = logits[allowed]
    return masked


class Turns(AdapterLogitsProcessor):  # type: ignore[misc]
    def is_argmax_invariant(self) -> bool:
        return False

    def new_req_logits_processor(self, params: object) -> object:
        return mask

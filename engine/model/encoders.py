"""Writes BERT's relatives in variants/, with random weights, and their results in transformers.

Each family is one classifier with one label, whose body also serves as an embedder. golden.json is

{"made_with": {…}, "query": "…", "texts": […], "vectors": […], "logits": […], "ranks": […]}

with the mean of the last states, the logit of each text, and that of the query paired with it, computed in f32.
"""

import shutil
from pathlib import Path

import torch
import transformers
from heads import F32, QUERY, WORD_PIECES, save, save_word_pieces
from heads import TEXTS as SHORT_TEXTS
from tokenizers import Tokenizer, models, pre_tokenizers, processors
from transformers import AutoConfig, AutoModelForSequenceClassification, AutoTokenizer, PreTrainedTokenizerFast
from variants import randomize, rounded

# The last has every kind of distance: near, in a shared bucket, and beyond the last bucket or a window.
TEXTS = [*SHORT_TEXTS, "a<pad>b", "north by east, " * 10]
SIZES = dict(hidden_size=24, intermediate_size=28, num_hidden_layers=2, num_attention_heads=2)
FAMILIES: dict[str, dict[str, object]] = {
    "xlm-roberta": dict(**SIZES, type_vocab_size=1, layer_norm_eps=1e-5),
    "mpnet": SIZES,
    "distilbert": dict(dim=24, hidden_dim=28, n_layers=2, n_heads=2),
    "deberta-v2": dict(**SIZES, pooler_hidden_size=24, relative_attention=True, position_buckets=16, max_relative_positions=100,
                       share_att_key=True, position_biased_input=False, pos_att_type=["p2c", "c2p"], norm_rel_ebd="layer_norm"),
    "modernbert": dict(**SIZES, local_attention=20, classifier_pooling="mean", mlp_bias=True, cls_token_id=0, sep_token_id=2,
                       bos_token_id=0, eos_token_id=2),
}


def save_characters(directory: Path) -> int:
    """A tokenizer with the special tokens of RoBERTa, and a token for each character of the texts. Returns its size."""
    special = ["<s>", "<pad>", "</s>", "<unk>"]
    words = [*special, *sorted({*"".join([QUERY, *TEXTS, "▁"])})]
    tokenizer = Tokenizer(models.Unigram([(word, -1.0) for word in words], unk_id=3))
    tokenizer.pre_tokenizer = pre_tokenizers.Metaspace()
    tokenizer.add_special_tokens(special)
    tokenizer.post_processor = processors.TemplateProcessing(
        "<s> $A </s>", "<s> $A </s> </s>:1 $B:1 </s>:1", special_tokens=[("<s>", 0), ("</s>", 2)])
    PreTrainedTokenizerFast(tokenizer_object=tokenizer, pad_token="<pad>").save_pretrained(directory)
    return len(words)


def write(directory: Path, family: str) -> dict[str, object]:
    directory.mkdir()
    if family == "distilbert":
        save_word_pieces(directory)
    vocabulary = len(WORD_PIECES) if family == "distilbert" else save_characters(directory)
    config = AutoConfig.for_model(family, vocab_size=vocabulary, max_position_embeddings=200, pad_token_id=1, num_labels=1, **FAMILIES[family])
    randomize(AutoModelForSequenceClassification.from_config(config)).save_pretrained(directory)
    model = AutoModelForSequenceClassification.from_pretrained(directory, **F32)
    tokenizer = AutoTokenizer.from_pretrained(directory)

    def ids(*texts: str) -> torch.Tensor:
        return torch.tensor([tokenizer(*texts)["input_ids"]])

    return {"vectors": [rounded(model.base_model(ids(text))[0][0].mean(0)) for text in TEXTS],
            "logits": [rounded(model(ids(text)).logits[0]) for text in TEXTS],
            "ranks": [rounded(model(ids(QUERY, text)).logits[0]) for text in TEXTS]}


if __name__ == "__main__":
    torch.set_num_threads(1)
    torch.set_grad_enabled(False)
    made_with = {module.__name__: module.__version__ for module in (torch, transformers)}
    for name in FAMILIES:
        torch.manual_seed(1)
        place = Path(__file__).parent / "variants" / name
        shutil.rmtree(place, ignore_errors=True)
        results = write(place, name)
        save(place / "golden.json", {"made_with": made_with, "query": QUERY, "texts": TEXTS, **results})

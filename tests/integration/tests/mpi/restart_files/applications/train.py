"""Trains a tiny language model with dropout on random tokens. The arguments are those of TrainingArguments."""

import importlib
from typing import Any

# The type checker runs without these packages.
torch: Any = importlib.import_module("torch")
transformers: Any = importlib.import_module("transformers")


def main() -> None:
    (args,) = transformers.HfArgumentParser(transformers.TrainingArguments).parse_args_into_dataclasses()
    transformers.set_seed(60)
    config = transformers.GPT2Config(vocab_size=64, n_positions=16, n_embd=16, n_layer=1, n_head=2)
    model = transformers.GPT2LMHeadModel(config)
    examples = [{"input_ids": tokens, "labels": tokens} for tokens in torch.randint(64, (300, 16))]
    trainer = transformers.Trainer(model=model, args=args, train_dataset=examples)
    trainer.train(resume_from_checkpoint=args.resume_from_checkpoint)
    trainer.save_model()


if __name__ == "__main__":
    main()

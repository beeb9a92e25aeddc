"""Seeded mutations of a valid input, for fuzzing its parser."""

import random
import re

HUGE = "9" * 4400
TOKENS = [HUGE, "\0", "\n", "", *'1e99999 -1 0 ² nan null [ ( { } " ${ {{ = : %'.split()]


def mutations(sample):
    rng, words = random.Random(1), re.findall(r"\w+|\W", sample)
    for _ in range(150):
        changed = list(words)
        for _ in range(rng.randint(1, 2)):
            changed[rng.randrange(len(words))] = rng.choice(TOKENS + words)
        yield "".join(changed)

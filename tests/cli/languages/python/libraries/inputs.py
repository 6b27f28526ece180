"""Functions whose results differ from input to input, but not between replicas."""

import random
import time
import uuid
from datetime import date, datetime
from random import gauss

from portable import late

random.seed(7)
SEEDED = random.random()


class Clocks:
    now = time.time


def draw():
    # The module takes random bytes at import, which only the first input of an instance runs.
    late("multiprocessing.process")
    return gauss(0, 1), random.randrange(1 << 60), random.Random().random(), uuid.uuid7(), uuid.uuid1()


def seeded():
    random.seed(7)
    late("plugins.computed")
    return random.random() == SEEDED


def clocks():
    now = datetime.now()
    return abs(now.timestamp() - Clocks().now()) < 0.001 and date.today() == now.date()

"""`caller.py HTTP_URL MACHINE` moves money, and prints both balances and the amount in a refusal."""

import sys

from tally import BadAmount, Tally

with Tally(sys.argv[1], sys.argv[2]) as tally:
    left = tally.transfer("A", "B", 30)
    try:
        tally.deposit("A", -1)
    except BadAmount as refusal:
        print(left, tally.balance("B"), refusal.value)

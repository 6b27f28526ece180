import random

SALT = random.randrange(100)

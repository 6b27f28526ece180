from time import time

STARTED = time()

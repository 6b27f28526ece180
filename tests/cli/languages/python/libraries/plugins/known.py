NAME = "known"

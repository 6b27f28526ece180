RATES = open("../rates.json")

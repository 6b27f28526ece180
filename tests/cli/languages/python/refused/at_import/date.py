from datetime import datetime

STARTED = datetime.now()

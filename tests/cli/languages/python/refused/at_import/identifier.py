import uuid

INSTANCE = uuid.uuid4()

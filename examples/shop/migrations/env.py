from alembic import context
from sqlalchemy import NullPool, create_engine

import receiver
from examples.shop.models import Base, database_url

with create_engine(database_url("pymysql"), poolclass=NullPool).connect() as connection:
    # Without `include_name`, autogenerate would drop the receiver's tables.
    context.configure(connection=connection, target_metadata=Base.metadata, include_name=receiver.include_name_embedded)
    with context.begin_transaction():
        context.run_migrations()

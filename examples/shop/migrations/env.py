from alembic import context
from sqlalchemy import NullPool, create_engine

from examples.shop.models import Base, database_url

with create_engine(database_url("pymysql"), poolclass=NullPool).connect() as connection:
    context.configure(connection=connection, target_metadata=Base.metadata)
    with context.begin_transaction():
        context.run_migrations()

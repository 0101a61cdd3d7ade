-- MySQL's image runs this at its first start. The accounts have the same privileges as in production.
CREATE DATABASE orbit;
CREATE USER orbit IDENTIFIED BY 'trial';
GRANT SELECT, INSERT, UPDATE, DELETE, CREATE, ALTER, INDEX ON orbit.* TO orbit;

CREATE DATABASE shop;
CREATE USER inbox_init IDENTIFIED BY 'trial';
GRANT CREATE, SELECT ON shop.* TO inbox_init;
CREATE USER inbox IDENTIFIED BY 'trial';
GRANT SELECT, INSERT, UPDATE ON shop.* TO inbox;

CREATE TABLE shop.orders (order_key VARCHAR(128) PRIMARY KEY, state VARCHAR(32));

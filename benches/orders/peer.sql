-- The tables and transactions of benches/orders.py in PostgreSQL, derived from the TPC-C specification.
-- They have the same fields and results as the machines. psql runs this file in the folder of the CSV files.

-- COPY needs no log for the tables of its own transaction.
BEGIN;

CREATE TABLE warehouses (
    warehouse int, name text, street1 text, street2 text, city text, state text, zip text,
    tax int, year_to_date bigint
);
CREATE TABLE districts (
    warehouse int, district int, name text, street1 text, street2 text, city text, state text, zip text,
    tax int, year_to_date bigint, next_order int
);
CREATE TABLE customers (
    warehouse int, district int, customer int, first_name text, middle_name text, last_name text,
    street1 text, street2 text, city text, state text, zip text, phone text, since timestamptz,
    credit text, credit_limit bigint, discount int, balance bigint, year_to_date bigint,
    payments int, deliveries int, data text
);
CREATE TABLE history (
    customer_warehouse int, customer_district int, customer int, warehouse int, district int,
    paid timestamptz, amount bigint, data text
);
CREATE TABLE orders (
    warehouse int, district int, "order" int, customer int, entered timestamptz, carrier int,
    line_count int, is_local boolean
);
CREATE TABLE new_orders (warehouse int, district int, "order" int);
CREATE TABLE order_lines (
    warehouse int, district int, "order" int, number int, item int, supplier int, delivered timestamptz,
    quantity int, amount bigint, district_info text
);
CREATE TABLE items (item int, image int, name text, price bigint, data text);
CREATE TABLE stock (
    warehouse int, item int, quantity int, district_info text[], year_to_date int, orders int,
    remote_orders int, data text
);

-- Free space in a page lets an update stay there, so that it changes no index.
ALTER TABLE customers SET (fillfactor = 90);
ALTER TABLE stock SET (fillfactor = 90);

\copy warehouses FROM warehouses.csv (FORMAT csv, HEADER, FREEZE)
\copy districts FROM districts.csv (FORMAT csv, HEADER, FREEZE)
\copy customers FROM customers.csv (FORMAT csv, HEADER, FREEZE)
\copy history FROM history.csv (FORMAT csv, HEADER, FREEZE)
\copy orders FROM orders.csv (FORMAT csv, HEADER, FREEZE)
\copy new_orders FROM new_orders.csv (FORMAT csv, HEADER, FREEZE)
\copy order_lines FROM order_lines.csv (FORMAT csv, HEADER, FREEZE)
\copy items FROM items.csv (FORMAT csv, HEADER, FREEZE)
\copy stock FROM stock.csv (FORMAT csv, HEADER, FREEZE)

ALTER TABLE warehouses ADD PRIMARY KEY (warehouse);
ALTER TABLE districts ADD PRIMARY KEY (warehouse, district);
ALTER TABLE customers ADD PRIMARY KEY (warehouse, district, customer);
ALTER TABLE orders ADD PRIMARY KEY (warehouse, district, "order");
ALTER TABLE new_orders ADD PRIMARY KEY (warehouse, district, "order");
ALTER TABLE order_lines ADD PRIMARY KEY (warehouse, district, "order", number);
ALTER TABLE items ADD PRIMARY KEY (item);
ALTER TABLE stock ADD PRIMARY KEY (warehouse, item);
CREATE INDEX ON customers (warehouse, district, last_name, first_name);
CREATE INDEX ON orders (warehouse, district, customer, "order");

COMMIT;

-- pgbench cannot build texts, so it sends the number of a last name.
CREATE FUNCTION last_name_of(number int) RETURNS text LANGUAGE plpgsql IMMUTABLE AS $$
DECLARE
    syllables CONSTANT text[] := '[0:9]={BAR,OUGHT,ABLE,PRI,PRES,ESE,ANTI,CALLY,ATION,EING}';
BEGIN
    RETURN syllables[number / 100] || syllables[number / 10 % 10] || syllables[number % 10];
END $$;

-- Of several customers with one last name, this returns the middle one by first name.
CREATE FUNCTION customer_named(_warehouse int, _district int, _number int) RETURNS int
LANGUAGE plpgsql STABLE AS $$
DECLARE
    _last_name CONSTANT text := last_name_of(_number);
    namesakes int[];
BEGIN
    namesakes := ARRAY(
        SELECT customer FROM customers
        WHERE warehouse = _warehouse AND district = _district AND last_name = _last_name ORDER BY first_name
    );
    RETURN namesakes[(cardinality(namesakes) + 1) / 2];
END $$;

CREATE TYPE confirmed_line AS (name text, in_stock int, is_brand boolean, price bigint, amount bigint);
CREATE TYPE confirmation AS (
    "order" int, entered timestamptz, last_name text, credit text, discount int, warehouse_tax int,
    district_tax int, total bigint, lines confirmed_line[]
);

-- This is a procedure, because a function cannot roll back without an error, which would stop pgbench.
-- It reads the first `_count` elements of the arrays. After a rollback, its result is null.
CREATE PROCEDURE new_order(
    _warehouse int, _district int, _customer int, _count int,
    _items int[], _suppliers int[], _quantities int[],
    OUT result confirmation
) LANGUAGE plpgsql AS $$
DECLARE
    line record;
    article items;
    taken record;
    confirmed confirmed_line[];
    line_amount bigint;
    amounts bigint := 0;
BEGIN
    SELECT tax INTO STRICT result.warehouse_tax FROM warehouses WHERE warehouse = _warehouse;
    SELECT last_name, credit, discount INTO STRICT result.last_name, result.credit, result.discount
    FROM customers WHERE warehouse = _warehouse AND district = _district AND customer = _customer;
    UPDATE districts SET next_order = next_order + 1 WHERE warehouse = _warehouse AND district = _district
    RETURNING next_order - 1, tax INTO STRICT result."order", result.district_tax;
    result.entered := now();
    INSERT INTO orders VALUES (
        _warehouse, _district, result."order", _customer, now(), NULL, _count,
        _warehouse = ALL (_suppliers[:_count])
    );
    INSERT INTO new_orders VALUES (_warehouse, _district, result."order");

    -- All transactions lock the stock in the same order, so that they cannot deadlock.
    FOR line IN
        SELECT item, supplier, quantity, number::int
        FROM unnest(_items, _suppliers, _quantities)
            WITH ORDINALITY AS line (item, supplier, quantity, number)
        WHERE number <= _count ORDER BY item, supplier, number
    LOOP
        SELECT * INTO article FROM items WHERE item = line.item;
        IF NOT FOUND THEN
            ROLLBACK;
            result := NULL;
            RETURN;
        END IF;
        UPDATE stock SET
            quantity = quantity - line.quantity + CASE WHEN quantity < line.quantity + 10 THEN 91 ELSE 0 END,
            year_to_date = year_to_date + line.quantity,
            orders = orders + 1,
            remote_orders = remote_orders + (line.supplier <> _warehouse)::int
        WHERE warehouse = line.supplier AND item = line.item
        RETURNING quantity, district_info[_district], data INTO STRICT taken;
        line_amount := article.price * line.quantity;
        INSERT INTO order_lines VALUES (
            _warehouse, _district, result."order", line.number, line.item, line.supplier, NULL,
            line.quantity, line_amount, taken.district_info
        );
        confirmed[line.number] := ROW(
            article.name, taken.quantity, article.data LIKE '%ORIGINAL%' AND taken.data LIKE '%ORIGINAL%',
            article.price, line_amount
        )::confirmed_line;
        amounts := amounts + line_amount;
    END LOOP;
    result.lines := confirmed;
    result.total := amounts * (10000 - result.discount)
        * (10000 + result.warehouse_tax + result.district_tax) / 100000000;
END $$;

-- With `_by_name`, `_payer` is the number of a last name. Otherwise it is the customer's id.
CREATE FUNCTION payment(
    _warehouse int, _district int, _payer_warehouse int, _payer_district int, _by_name boolean, _payer int,
    _amount bigint
) RETURNS record LANGUAGE plpgsql AS $$
DECLARE
    account record;
    branch record;
    office record;
BEGIN
    IF _by_name THEN
        _payer := customer_named(_payer_warehouse, _payer_district, _payer);
    END IF;
    UPDATE customers SET
        balance = balance - _amount,
        year_to_date = year_to_date + _amount,
        payments = payments + 1,
        data = CASE WHEN credit <> 'BC' THEN data ELSE left(
            concat_ws(' ', _payer, _payer_district, _payer_warehouse, _district, _warehouse, _amount, data),
            500
        ) END
    WHERE warehouse = _payer_warehouse AND district = _payer_district AND customer = _payer
    RETURNING
        customer, first_name, middle_name, last_name, balance, street1, street2, city, state, zip, phone,
        since, credit, credit_limit, discount, CASE WHEN credit = 'BC' THEN left(data, 200) END
    INTO STRICT account;
    -- The most contended rows come last, so that their locks are short.
    UPDATE districts SET year_to_date = year_to_date + _amount
    WHERE warehouse = _warehouse AND district = _district
    RETURNING name, ROW(street1, street2, city, state, zip) AS address INTO STRICT branch;
    UPDATE warehouses SET year_to_date = year_to_date + _amount WHERE warehouse = _warehouse
    RETURNING name, ROW(street1, street2, city, state, zip) AS address INTO STRICT office;
    INSERT INTO history VALUES (
        _payer_warehouse, _payer_district, _payer, _warehouse, _district, now(), _amount,
        office.name || '    ' || branch.name
    );
    RETURN ROW(now(), office.address, branch.address, account);
END $$;

CREATE TYPE delivered_order AS (district int, "order" int);

CREATE FUNCTION delivery(_warehouse int, _carrier int) RETURNS delivered_order[] LANGUAGE plpgsql AS $$
DECLARE
    _order int;
    _customer int;
    amounts bigint;
    result delivered_order[] := '{}';
BEGIN
    FOR _district IN 1..10 LOOP
        SELECT "order" INTO _order FROM new_orders WHERE warehouse = _warehouse AND district = _district
        ORDER BY "order" LIMIT 1 FOR UPDATE;
        CONTINUE WHEN NOT FOUND;
        DELETE FROM new_orders WHERE warehouse = _warehouse AND district = _district AND "order" = _order;
        UPDATE orders SET carrier = _carrier
        WHERE warehouse = _warehouse AND district = _district AND "order" = _order
        RETURNING customer INTO STRICT _customer;
        WITH lines AS (
            UPDATE order_lines SET delivered = now()
            WHERE warehouse = _warehouse AND district = _district AND "order" = _order RETURNING amount
        )
        SELECT sum(amount) INTO amounts FROM lines;
        UPDATE customers SET balance = balance + amounts, deliveries = deliveries + 1
        WHERE warehouse = _warehouse AND district = _district AND customer = _customer;
        result := result || ROW(_district, _order)::delivered_order;
    END LOOP;
    RETURN result;
END $$;

CREATE FUNCTION order_status(_warehouse int, _district int, _by_name boolean, _customer int) RETURNS record
LANGUAGE plpgsql STABLE AS $$
DECLARE
    account record;
    latest record;
BEGIN
    IF _by_name THEN
        _customer := customer_named(_warehouse, _district, _customer);
    END IF;
    SELECT customer, first_name, middle_name, last_name, balance INTO STRICT account FROM customers
    WHERE warehouse = _warehouse AND district = _district AND customer = _customer;
    SELECT "order", entered, carrier INTO latest FROM orders
    WHERE warehouse = _warehouse AND district = _district AND customer = _customer
    ORDER BY "order" DESC LIMIT 1;
    RETURN ROW(account, latest, ARRAY(
        SELECT ROW(item, supplier, delivered, quantity, amount, district_info) FROM order_lines
        WHERE warehouse = _warehouse AND district = _district AND "order" = latest."order" ORDER BY number
    ));
END $$;

CREATE FUNCTION stock_level(_warehouse int, _district int, _threshold int) RETURNS int
LANGUAGE plpgsql STABLE AS $$
DECLARE
    _next int;
BEGIN
    SELECT next_order INTO STRICT _next FROM districts WHERE warehouse = _warehouse AND district = _district;
    -- As a join, this may get a plan that scans the warehouse's whole stock.
    RETURN count(*) FROM stock WHERE warehouse = _warehouse AND quantity < _threshold AND item = ANY (ARRAY(
        SELECT item FROM order_lines
        WHERE warehouse = _warehouse AND district = _district AND "order" BETWEEN _next - 20 AND _next - 1
    ));
END $$;

CREATE EXTENSION pg_prewarm;
VACUUM ANALYZE;
CHECKPOINT;

//! Commands that touch many rows, whose fuel `tests/typed/fuel.py` measures.

use statehouse_guest::typed::{Context, Table, Type, machine};

#[derive(Type, Clone)]
struct Item {
    name: String,
    maker: String,
    cents: i64,
    stock: u32,
    sold: u32,
}

#[derive(Type)]
struct Shelf {
    name: String,
    labels: Vec<String>,
    items: Vec<Item>,
    visits: u32,
}

#[machine]
pub mod shelves {
    use super::*;

    const ITEMS: Table<u32, Item> = Table::new("items");
    const SHELVES: Table<u32, Shelf> = Table::new("shelves");

    #[command]
    fn fill(ctx: &Context, count: u32) {
        for key in 0..count {
            let name = format!("Item number {key}");
            let item = Item { name, maker: "Miller and Sons".to_owned(), cents: 1250, stock: 900, sold: 0 };
            ITEMS.set(ctx, key, &item);
            let labels = ["kitchen", "on sale", "fragile"].map(str::to_owned).to_vec();
            let items = vec![item; 2];
            SHELVES.set(ctx, key, Shelf { name: format!("Shelf number {key}"), labels, items, visits: 0 });
        }
    }

    #[command]
    fn sell(ctx: &Context, count: u32) {
        for key in 0..count {
            let mut item = ITEMS.get(ctx, key).expect("`fill` has stored the item");
            item.stock -= 1;
            item.sold += 1;
            ITEMS.set(ctx, key, item);
        }
    }

    #[command]
    fn visit(ctx: &Context, count: u32) {
        for key in 0..count {
            let mut shelf = SHELVES.get(ctx, key).expect("`fill` has stored the shelf");
            shelf.visits += 1;
            SHELVES.set(ctx, key, shelf);
        }
    }

    #[command]
    fn count_visits(ctx: &Context, count: u32) -> u32 {
        (0..count).filter_map(|key| SHELVES.get(ctx, key)).map(|shelf| shelf.visits).sum()
    }
}

// Package machine is the machine of benches/orders.py: a wholesaler's orders, derived from the TPC-C
// specification. Money is in cents. Taxes and discounts are in hundredths of a percent.
package machine

import (
	"slices"
	"strconv"
	"strings"
	"time"

	"statehouse.invalid/sdk/guest"
	"statehouse.invalid/sdk/wit"
)

const (
	districtsPerWarehouse = 10
	hundredPercent        = 10_000
)

type Address struct{ Street1, Street2, City, State, Zip string }

type Warehouse struct {
	Name       string
	Address    Address
	Tax        uint32
	YearToDate int64
}

type DistrictKey struct {
	wit.Tuple
	Warehouse, District uint32
}

type District struct {
	Name       string
	Address    Address
	Tax        uint32
	YearToDate int64
	NextOrder  uint32
}

type CustomerKey struct {
	wit.Tuple
	Warehouse, District, Customer uint32
}

type Customer struct {
	Warehouse, District             uint32
	FirstName, MiddleName, LastName string
	Address                         Address
	Phone                           string
	Since                           time.Time
	Credit                          string
	CreditLimit                     int64
	Discount                        uint32
	Balance, YearToDate             int64
	Payments, Deliveries            uint32
	Data                            string
}

type HistoryEntry struct {
	CustomerWarehouse, CustomerDistrict, Customer uint32
	Warehouse, District                           uint32
	Paid                                          time.Time
	Amount                                        int64
	Data                                          string
}

type OrderKey struct {
	wit.Tuple
	Warehouse, District, Order uint32
}

type Order struct {
	Warehouse, District, Customer uint32
	Entered                       time.Time
	Carrier                       *uint32
	LineCount                     uint32
	IsLocal                       bool
}

type WaitingOrder struct{ Order uint32 }

type LineKey struct {
	wit.Tuple
	Warehouse, District, Order, Number uint32
}

type OrderLine struct {
	Item, Supplier uint32
	Delivered      *time.Time
	Quantity       uint32
	Amount         int64
	DistrictInfo   string
}

type Item struct {
	Image uint32
	Name  string
	Price int64
	Data  string
}

type StockKey struct {
	wit.Tuple
	Warehouse, Item uint32
}

type Stock struct {
	Quantity                         uint32
	DistrictInfo                     []string
	YearToDate, Orders, RemoteOrders uint32
	Data                             string
}

type Failure struct {
	wit.Failure
	UnknownWarehouse, UnknownDistrict, UnknownCustomer bool
	UnknownItem                                        *uint32
}

type CustomerLookup struct {
	wit.Variant
	ByID       *uint32
	ByLastName *string
}

type Payer struct {
	Warehouse, District uint32
	Customer            CustomerLookup
}

type RequestedLine struct{ Item, Supplier, Quantity uint32 }

type ConfirmedLine struct {
	Name          string
	InStock       uint32
	IsBrand       bool
	Price, Amount int64
}

type Confirmation struct {
	Order                               uint32
	Entered                             time.Time
	LastName, Credit                    string
	Discount, WarehouseTax, DistrictTax uint32
	Total                               int64
	Lines                               []ConfirmedLine
}

type Account struct {
	Customer                        uint32
	FirstName, MiddleName, LastName string
	Balance                         int64
}

type Receipt struct {
	Paid                              time.Time
	WarehouseAddress, DistrictAddress Address
	Account                           Account
	Address                           Address
	Phone                             string
	Since                             time.Time
	Credit                            string
	CreditLimit                       int64
	Discount                          uint32
	Data                              *string
}

type LastOrder struct {
	Account Account
	Order   uint32
	Entered time.Time
	Carrier *uint32
	Lines   []OrderLine
}

type DeliveredOrder struct{ District, Order uint32 }

var (
	warehouses = guest.NewTable[uint32, Warehouse]("warehouses")
	districts  = guest.NewTable[DistrictKey, District]("districts")
	customers  = guest.NewTable[CustomerKey, Customer]("customers")
	history    = guest.NewTable[uint64, HistoryEntry]("history")
	orders     = guest.NewTable[OrderKey, Order]("orders")
	newOrders  = guest.NewTable[OrderKey, WaitingOrder]("new_orders")
	orderLines = guest.NewTable[LineKey, OrderLine]("order_lines")
	items      = guest.NewTable[uint32, Item]("items")
	stocks     = guest.NewTable[StockKey, Stock]("stock")

	byName = guest.Index4(customers, func(c *Customer) (*uint32, *uint32, *string, *string) {
		return &c.Warehouse, &c.District, &c.LastName, &c.FirstName
	})
	byCustomer = guest.Index3(orders, func(o *Order) (*uint32, *uint32, *uint32) {
		return &o.Warehouse, &o.District, &o.Customer
	})
)

func init() {
	guest.Command("new-order(warehouse, district, customer, lines)", newOrder,
		"Enters an order, and takes its items from the stock.")
	guest.Command("payment(warehouse, district, payer, amount)", payment,
		"Books a customer's payment at a district.")
	guest.Command("delivery(warehouse, carrier)", delivery,
		"Delivers the oldest waiting order of each district, and charges its customer.")
	guest.Query("order-status(warehouse, district, customer)", orderStatus,
		"Returns a customer's last order, if there is one.")
	guest.Query("stock-level(warehouse, district, threshold)", stockLevel,
		"Counts the items of a district's last 20 orders whose stock is below a threshold.")
}

func newOrder(
	ctx *guest.Context, warehouse, district, customer uint32, lines []RequestedLine,
) (Confirmation, *Failure) {
	warehouseRow, ok := warehouses.Get(ctx, warehouse)
	if !ok {
		return Confirmation{}, &Failure{UnknownWarehouse: true}
	}
	districtKey := DistrictKey{Warehouse: warehouse, District: district}
	districtRow, ok := districts.Get(ctx, districtKey)
	if !ok {
		return Confirmation{}, &Failure{UnknownDistrict: true}
	}
	buyer, ok := customers.Get(ctx, CustomerKey{Warehouse: warehouse, District: district, Customer: customer})
	if !ok {
		return Confirmation{}, &Failure{UnknownCustomer: true}
	}
	key := OrderKey{Warehouse: warehouse, District: district, Order: districtRow.NextOrder}
	districtRow.NextOrder++
	districts.Set(ctx, districtKey, districtRow)

	entered := ctx.Time()
	isRemote := func(line RequestedLine) bool { return line.Supplier != warehouse }
	orders.Set(ctx, key, Order{
		Warehouse: warehouse,
		District:  district,
		Customer:  customer,
		Entered:   entered,
		LineCount: uint32(len(lines)),
		IsLocal:   !slices.ContainsFunc(lines, isRemote),
	})
	newOrders.Set(ctx, key, WaitingOrder{key.Order})
	var confirmed []ConfirmedLine
	var sum int64
	for index, line := range lines {
		added, failure := addLine(ctx, key.line(uint32(index+1)), line)
		if failure != nil {
			return Confirmation{}, failure
		}
		confirmed = append(confirmed, added)
		sum += added.Amount
	}

	discounted := hundredPercent - int64(buyer.Discount)
	taxed := hundredPercent + int64(warehouseRow.Tax+districtRow.Tax)
	return Confirmation{
		Order:        key.Order,
		Entered:      entered,
		LastName:     buyer.LastName,
		Credit:       buyer.Credit,
		Discount:     buyer.Discount,
		WarehouseTax: warehouseRow.Tax,
		DistrictTax:  districtRow.Tax,
		Total:        sum * discounted * taxed / (hundredPercent * hundredPercent),
		Lines:        confirmed,
	}, nil
}

func (k OrderKey) line(number uint32) LineKey {
	return LineKey{Warehouse: k.Warehouse, District: k.District, Order: k.Order, Number: number}
}

func (k OrderKey) lines() guest.Range[LineKey] {
	return guest.Range[LineKey]{Prefix: []any{k.Warehouse, k.District, k.Order}}
}

func addLine(ctx *guest.Context, key LineKey, line RequestedLine) (ConfirmedLine, *Failure) {
	article, ok := items.Get(ctx, line.Item)
	if !ok {
		return ConfirmedLine{}, &Failure{UnknownItem: wit.Some(line.Item)}
	}
	stockKey := StockKey{Warehouse: line.Supplier, Item: line.Item}
	stock, ok := stocks.Get(ctx, stockKey)
	if !ok {
		return ConfirmedLine{}, &Failure{UnknownWarehouse: true}
	}
	if stock.Quantity < line.Quantity+10 {
		stock.Quantity += 91
	}
	stock.Quantity -= line.Quantity
	stock.YearToDate += line.Quantity
	stock.Orders++
	if line.Supplier != key.Warehouse {
		stock.RemoteOrders++
	}
	stocks.Set(ctx, stockKey, stock)

	amount := article.Price * int64(line.Quantity)
	orderLines.Set(ctx, key, OrderLine{
		Item:         line.Item,
		Supplier:     line.Supplier,
		Quantity:     line.Quantity,
		Amount:       amount,
		DistrictInfo: stock.DistrictInfo[key.District-1],
	})
	isBrand := strings.Contains(article.Data, "ORIGINAL") && strings.Contains(stock.Data, "ORIGINAL")
	return ConfirmedLine{article.Name, stock.Quantity, isBrand, article.Price, amount}, nil
}

func payment(ctx *guest.Context, warehouse, district uint32, payer Payer, amount int64) (Receipt, *Failure) {
	warehouseRow, ok := warehouses.Get(ctx, warehouse)
	if !ok {
		return Receipt{}, &Failure{UnknownWarehouse: true}
	}
	warehouseRow.YearToDate += amount
	warehouses.Set(ctx, warehouse, warehouseRow)
	districtKey := DistrictKey{Warehouse: warehouse, District: district}
	districtRow, ok := districts.Get(ctx, districtKey)
	if !ok {
		return Receipt{}, &Failure{UnknownDistrict: true}
	}
	districtRow.YearToDate += amount
	districts.Set(ctx, districtKey, districtRow)

	key, customer, ok := findCustomer(ctx, payer.Warehouse, payer.District, payer.Customer)
	if !ok {
		return Receipt{}, &Failure{UnknownCustomer: true}
	}
	customer.Balance -= amount
	customer.YearToDate += amount
	customer.Payments++
	var shownData *string
	if customer.Credit == "BC" {
		var note string
		for _, id := range []uint32{key.Customer, key.District, key.Warehouse, district, warehouse} {
			note += strconv.Itoa(int(id)) + " "
		}
		customer.Data = truncate(note+strconv.FormatInt(amount, 10)+" "+customer.Data, 500)
		shownData = wit.Some(truncate(customer.Data, 200))
	}
	customers.Set(ctx, key, customer)

	paid := ctx.Time()
	history.Insert(ctx, HistoryEntry{
		CustomerWarehouse: key.Warehouse,
		CustomerDistrict:  key.District,
		Customer:          key.Customer,
		Warehouse:         warehouse,
		District:          district,
		Paid:              paid,
		Amount:            amount,
		Data:              warehouseRow.Name + "    " + districtRow.Name,
	})
	return Receipt{
		Paid:             paid,
		WarehouseAddress: warehouseRow.Address,
		DistrictAddress:  districtRow.Address,
		Account:          accountOf(key, customer),
		Address:          customer.Address,
		Phone:            customer.Phone,
		Since:            customer.Since,
		Credit:           customer.Credit,
		CreditLimit:      customer.CreditLimit,
		Discount:         customer.Discount,
		Data:             shownData,
	}, nil
}

// truncate shortens a text of ASCII characters.
func truncate(text string, length int) string { return text[:min(len(text), length)] }

// findCustomer finds a customer. Of several with one last name, it takes the middle one by first name.
func findCustomer(
	from guest.Reader, warehouse, district uint32, lookup CustomerLookup,
) (CustomerKey, Customer, bool) {
	if lookup.ByID != nil {
		key := CustomerKey{Warehouse: warehouse, District: district, Customer: *lookup.ByID}
		customer, ok := customers.Get(from, key)
		return key, customer, ok
	}
	var namesakes []guest.Row[CustomerKey, Customer]
	for key, customer := range byName.Equal(warehouse).Equal(district).Equal(*lookup.ByLastName).All(from) {
		namesakes = append(namesakes, guest.Row[CustomerKey, Customer]{Key: key, Value: customer})
	}
	if len(namesakes) == 0 {
		return CustomerKey{}, Customer{}, false
	}
	middle := namesakes[(len(namesakes)-1)/2]
	return middle.Key, middle.Value, true
}

func accountOf(key CustomerKey, customer Customer) Account {
	return Account{key.Customer, customer.FirstName, customer.MiddleName, customer.LastName, customer.Balance}
}

func delivery(ctx *guest.Context, warehouse, carrier uint32) (delivered []DeliveredOrder) {
	for district := uint32(1); district <= districtsPerWarehouse; district++ {
		ofDistrict := guest.Range[OrderKey]{Prefix: []any{warehouse, district}}
		for key, waiting := range newOrders.Scan(ctx, ofDistrict) {
			deliver(ctx, key, carrier)
			delivered = append(delivered, DeliveredOrder{district, waiting.Order})
			break
		}
	}
	return delivered
}

func deliver(ctx *guest.Context, key OrderKey, carrier uint32) {
	newOrders.Delete(ctx, key)
	order, _ := orders.Get(ctx, key)
	order.Carrier = &carrier
	orders.Set(ctx, key, order)

	now := ctx.Time()
	var sum int64
	for lineKey, line := range orderLines.Scan(ctx, key.lines()) {
		sum += line.Amount
		line.Delivered = &now
		orderLines.Set(ctx, lineKey, line)
	}
	customerKey := CustomerKey{Warehouse: key.Warehouse, District: key.District, Customer: order.Customer}
	customer, _ := customers.Get(ctx, customerKey)
	customer.Balance += sum
	customer.Deliveries++
	customers.Set(ctx, customerKey, customer)
}

func orderStatus(
	view *guest.View, warehouse, district uint32, customer CustomerLookup,
) (*LastOrder, *Failure) {
	buyerKey, buyer, ok := findCustomer(view, warehouse, district, customer)
	if !ok {
		return nil, &Failure{UnknownCustomer: true}
	}
	ofBuyer := byCustomer.Equal(warehouse).Equal(district).Equal(buyerKey.Customer)
	key, order, ok := ofBuyer.Reverse().First(view)
	if !ok {
		return nil, nil
	}
	var lines []OrderLine
	for _, line := range orderLines.Scan(view, key.lines()) {
		lines = append(lines, line)
	}
	return &LastOrder{accountOf(buyerKey, buyer), key.Order, order.Entered, order.Carrier, lines}, nil
}

func stockLevel(view *guest.View, warehouse, district, threshold uint32) (low uint32, failure *Failure) {
	districtRow, ok := districts.Get(view, DistrictKey{Warehouse: warehouse, District: district})
	if !ok {
		return 0, &Failure{UnknownDistrict: true}
	}
	start := LineKey{Warehouse: warehouse, District: district, Order: max(districtRow.NextOrder, 20) - 20}
	end := LineKey{Warehouse: warehouse, District: district, Order: districtRow.NextOrder}
	ordered := map[uint32]bool{}
	for _, line := range orderLines.Scan(view, guest.Range[LineKey]{Start: &start, End: &end}) {
		ordered[line.Item] = true
	}
	for item := range ordered {
		stock, ok := stocks.Get(view, StockKey{Warehouse: warehouse, Item: item})
		if ok && stock.Quantity < threshold {
			low++
		}
	}
	return low, nil
}

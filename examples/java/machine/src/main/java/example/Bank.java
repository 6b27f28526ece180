package example;

import java.util.Arrays;
import org.teavm.jso.JSBody;
import org.teavm.jso.JSExport;
import org.teavm.jso.JSObject;
import org.teavm.jso.JSProperty;

/** The rules of a bank. machine.js declares its table and functions. */
public final class Bank {
    /** A row. */
    public interface Account extends JSObject {
        @JSProperty long getBalance();
    }

    /** The methods of the library's table that this class uses. */
    public interface Accounts extends JSObject {
        boolean has(String name);
        Account get(String name);
        void set(String name, Account account);
    }

    /** The type of the machine's errors. */
    public interface Failure extends JSObject {
        @JSBody(params = {"name", "amount"}, script = "throw this.refusal(name, amount);")
        void refuse(String name, long amount);
    }

    @JSBody(params = "balance", script = "return { balance: balance };")
    private static native Account newAccount(long balance);

    @JSExport
    public static long deposit(Accounts accounts, Failure failure, String name, long amount) {
        if (amount <= 0) failure.refuse("badAmount", amount);
        return add(accounts, name, amount);
    }

    @JSExport
    public static long transfer(Accounts accounts, Failure failure, String source, String target, long amount) {
        long available = balance(accounts, source);
        if (available < amount) failure.refuse("tooLittle", available);
        deposit(accounts, failure, target, amount);
        return add(accounts, source, -amount);
    }

    @JSExport
    public static long total(Accounts accounts, String[] names) {
        return Arrays.stream(names).distinct().mapToLong(name -> balance(accounts, name)).reduce(0, Math::addExact);
    }

    private static long balance(Accounts accounts, String name) {
        return accounts.has(name) ? accounts.get(name).getBalance() : 0;
    }

    private static long add(Accounts accounts, String name, long amount) {
        long balance = Math.addExact(balance(accounts, name), amount);
        accounts.set(name, newAccount(balance));
        return balance;
    }
}

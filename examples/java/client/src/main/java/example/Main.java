package example;

import java.util.List;
import org.openapitools.client.ApiException;
import org.openapitools.client.api.CommandsApi;
import org.openapitools.client.api.QueriesApi;
import org.openapitools.client.model.*;

/** Calls the bank at the address in its argument. Its idempotency keys make a second run change nothing. */
public final class Main {
    public static void main(String[] arguments) throws Exception {
        var client = Clients.connect(arguments[0]);
        var commands = new CommandsApi(client);
        var queries = new QueriesApi(client);

        commands.deposit(new DepositRequest().account("ann").amount(new DepositRequestAmount(100L)), "order-1");
        var transfer = new TransferRequest().source("ann").target("bob").amount(new DepositRequestAmount(70L));
        System.out.println("ann has " + commands.transfer(transfer, "order-2"));
        try {
            commands.transfer(transfer, "order-3");
        } catch (ApiException failure) {
            if (failure.getCode() != 422) throw failure;
            var problem = client.getObjectMapper().readValue(failure.getResponseBody(), Deposit422Response.class);
            System.out.println("refused: only " + problem.getError().getFailureOneOf().getTooLittle());
        }
        System.out.println("bob has " + queries.find(new FindRequest().name("bob"), null, null).getBalance());
        System.out.println("both have " + queries.total(new TotalRequest().names(List.of("ann", "bob")), null, null));
    }
}

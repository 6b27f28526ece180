exports.gross = (net, percent) => (net * (100 + percent)) / 100;
